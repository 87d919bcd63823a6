"""check.py BINARY PACKAGES [POSTGRES]

Follows the guide as four organisations, and runs each command of its `console` blocks as printed.
Only an organisation's letter and the placeholders ID and VERSION are replaced. Docker, systemd and
the certificate authority are imitated. PACKAGES is a folder into which pip has installed
requirements.txt.

POSTGRES is the folder with PostgreSQL's programs. Without it, the database is imitated too, and
the lines that the guide shows about its dump are not expected.

Run it as root, in a new network namespace and a new mount namespace.
"""

from __future__ import annotations

import json
import re
import shutil
import signal
import sys
import tempfile
from pathlib import Path

from image import Docker
from machines import Machine, Network, shell
from pages import CHECKOUT, Command, GuideError, Page

SHOP = CHECKOUT / "examples/shop"
DUMP_SETTINGS = {'  "db":', "    x-quorate:", '      dump: "postgres"'}
PLACEHOLDERS = {"ID": r"^proposal (\S+)", "VERSION": r"^version +(\S+)"}


def adapted(command: Command, machine: Machine) -> Command:
    """Returns the first operator's command for another one, who sees other output."""
    if machine.name == "a":
        return command
    own_names = r"(?<=org-)a|(?<=--host )a|(?<=@mail\.)a|(?<=(?:toml|.txt) )a(?=\.t\w+$)"
    return Command(re.sub(own_names, machine.name, command.text))


def filled(command: Command, placeholder: str, output: str) -> Command:
    value = re.findall(PLACEHOLDERS[placeholder], output, re.MULTILINE)[0]
    return Command(command.text.replace(placeholder, value), command.shown)


def run_at_all(machines: list[Machine], command: Command, is_retried: bool = False) -> list[str]:
    return [machine.run(adapted(command, machine), is_retried) for machine in machines]


def exchange(machines: list[Machine], ending: str) -> None:
    for machine in machines:
        machine.receive(*(other.work / f"{other.name}.{ending}" for other in machines))


class Guide:
    def __init__(self, docker: Docker, trial: Network) -> None:
        self.docker = docker
        # The shop is tried and packed on the first computer. The second one runs the doctor.
        self.author, self.doctor = trial.add("ab")
        names = ["program", "verify", "setup", "monitor", "deploy", "backup", "members"]
        self.pages = {name: Page(f"guide/{name}") for name in names}
        self.count = sum(len(page.waiting) for page in self.pages.values())
        if self.pages["program"].blocks("yaml") != [(SHOP / "compose.yaml").read_text()]:
            raise GuideError("the guide does not show the shop's compose.yaml")
        setup = self.pages["setup"]
        self.profile = [setup.take("cd"), setup.take("export")]
        self.new_keys = [setup.take("quorate member new"), setup.take("cp")]

    def run_at_author(self, command: Command) -> None:
        if command.text == "docker compose build":
            self.docker.build(self.author.work)
        elif command.text.startswith(("quorate dev", "quorate proxy")):
            self.author.keep_running(command)
        else:
            self.author.run(command)

    def begin_trial(self) -> tuple[Command, Command]:
        """Starts the doctor, and returns its command and the one that prints its findings.

        The doctor mostly waits. So the guide goes on meanwhile, with the findings that it shows.
        """
        page = self.pages["program"]
        for machine in self.author, self.doctor:
            machine.receive(*SHOP.iterdir())
            machine.run(self.profile[0])
        for beginning in ["echo", "docker"]:
            self.run_at_author(page.take(beginning))
        doctor, findings = page.take("quorate doctor"), page.take("cat")
        if not self.docker.postgres:
            findings.shown = [line for line in findings.shown if line not in DUMP_SETTINGS]
        self.doctor.receive(self.author.work / ".env")
        self.doctor.begin(doctor)
        lines = [f"{line}\n" for line in findings.shown if line != ".."]
        (self.author.work / findings.text.split()[1]).write_text("".join(lines))
        return doctor, findings

    def check_doctor(self, doctor: Command, findings: Command) -> None:
        self.doctor.announce(doctor.text)
        self.doctor.finish(doctor)
        self.doctor.run(findings)

    def try_program(self) -> None:
        for page in self.pages["program"], self.pages["verify"]:
            while page.waiting:
                self.run_at_author(page.take(""))
        self.author.stop()

    def create_keys(self, machines: list[Machine]) -> None:
        for command in self.profile + self.new_keys:
            run_at_all(machines, command)
        exchange(machines, "toml")

    def start(self, machines: list[Machine]) -> None:
        for machine in machines:
            machine.add_certificate(self.pages["setup"].blocks("toml")[0])
            machine.start_replica()

    def set_up(self, machines: list[Machine]) -> None:
        page = self.pages["setup"]
        self.create_keys(machines)
        for machine in machines:
            machine.receive(self.author.work / "shop.version")
        outputs = run_at_all(machines, page.take("quorate init"))
        if len({re.findall("fingerprint.*", output)[0] for output in outputs}) != 1:
            raise GuideError("the fingerprints differ")
        add_relays(machines, page.take("install"))
        self.start(machines)
        run_at_all(machines, page.take("quorate status --check"), is_retried=True)
        machines[0].run(page.take("quorate curl"))
        sent = Command("quorate status | grep 'mail: *none waits.*r[0-3] 1'")
        machines[0].run(sent, is_retried=True)
        machines[0].run(page.take("quorate status"))

    def monitor(self, machine: Machine) -> None:
        page = self.pages["monitor"]
        machine.run(page.take("quorate status"))
        machine.stop()
        machine.start_replica()
        machine.run(page.take("until"))
        machine.run(page.take("quorate audit"))

    def deploy(self, machines: list[Machine]) -> None:
        page = self.pages["deploy"]
        with (self.author.work / "shop.py").open("a") as program:
            program.write(page.blocks("python")[0])
        for beginning in ["docker", "quorate pack"]:
            self.run_at_author(page.take(beginning))
        for machine in machines[:3]:
            machine.receive(self.author.work / "shop-2.version")
        run_at_all(machines[:2], page.take("quorate deploy shop"))
        machines[2].run(page.take("quorate deploy shop"))
        wait_for_all(machines)
        machines[0].run(page.take("quorate curl"))
        output = machines[0].run(page.take("quorate deploy --again"))
        again = filled(page.take("quorate deploy --again"), "VERSION", output)
        machines[1].run(again)
        machines[1].run(Command(f"{again.text} | grep '^running '"), is_retried=True)
        wait_for_all(machines)

    def back_up(self, machines: list[Machine]) -> None:
        page = self.pages["backup"]
        run_at_all(machines, page.take("umask"))
        machines[0].run(page.take("quorate backup"))
        machines[0].run(page.take("quorate audit"))

    def lose_disk(self, machine: Machine) -> None:
        page = self.pages["backup"]
        machine.lose_disk()
        machine.run(page.take("tar"))
        machine.start_replica()
        machine.run(page.take("until"))
        check_second_version(machine)

    def change_members(self, machines: list[Machine], new: Machine) -> None:
        page, (first, *others) = self.pages["members"], machines[:3]
        proposal = first.run(page.take("quorate propose renew"))
        for machine in others:
            wait_for_proposal(machine)
        others[0].run(page.take("quorate proposals"))
        accept = page.take("quorate accept")
        for machine in others:
            machine.run(filled(accept, "ID", proposal))
        first.run(Command("quorate proposals | grep 'epoch 1, '"), is_retried=True)

        for command in [*self.profile, page.take("quorate member new"), page.take("cp")]:
            new.run(command)
        first.receive(new.work / "e.toml")
        proposal = first.run(page.take("quorate propose replace"))
        for machine in others:
            wait_for_proposal(machine)
            machine.run(Command(filled(accept, "ID", proposal).text))
        new.receive(first.replica / "policy.txt")
        new.run(page.take("quorate join"))
        add_relays([new], page.take("install"))
        self.start([new])
        new.run(page.take("quorate status --check"), is_retried=True)
        first.run(page.take("quorate policy chain"))
        check_second_version(new)

    def rehearse_recovery(self, machines: list[Machine], spares: list[Machine]) -> None:
        page = self.pages["backup"]
        self.create_keys(spares)
        for machine, spare in zip(machines, spares):
            spare.receive(machines[0].work / "backup", machine.work / "folder.tar")
        for beginning in ["mkdir", "quorate recover", "cp"]:
            run_at_all(spares, page.take(beginning))
        exchange(spares, "txt")
        run_at_all(spares, page.take("quorate recover"))
        self.start(spares)
        wait_for_all(spares)
        spares[0].run(page.take("quorate curl"))


def wait_for_all(machines: list[Machine]) -> None:
    run_at_all(machines, Command("quorate status --check > /dev/null"), is_retried=True)


def wait_for_proposal(machine: Machine) -> None:
    machine.run(Command("quorate proposals | grep '^proposal '"), is_retried=True)


def add_relays(machines: list[Machine], store_password: Command) -> None:
    for machine in machines:
        machine.start_relay()
        machine.run(Command(f"{store_password.text} <<< secret"))


def check_second_version(machine: Machine) -> None:
    machine.run(Command(f"quorate curl https://{machine.name}.example:7400/sales", ['[["tea",1]]']))


def check_mail(machines: list[Machine]) -> None:
    """Replays, the deployment and the lost disk must not have repeated the only mail."""
    lines = [line for machine in machines for line in machine.mails.read_text().splitlines()]
    recipients = [json.loads(line)["to"] for line in lines]
    if recipients != [["ann@example.org"]]:
        raise GuideError(f"the relays have got mail for {recipients}")


def follow(guide: Guide, real: Network, spare: Network) -> None:
    doctor, findings = guide.begin_trial()
    guide.try_program()
    machines = real.add("abcd")
    guide.set_up(machines)
    guide.monitor(machines[0])
    guide.deploy(machines)
    guide.back_up(machines)
    guide.lose_disk(machines[3])
    guide.change_members(machines, real.add("e")[0])
    check_mail(real.machines)
    real.close()
    guide.rehearse_recovery(machines, spare.add("abcd"))
    guide.check_doctor(doctor, findings)
    for page in guide.pages.values():
        page.check_done()


def main() -> None:
    binary, packages, *postgres = (Path(word).resolve() for word in sys.argv[1:])
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(1))
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        folder.chmod(0o755)
        programs = folder / "bin"
        programs.mkdir()
        shutil.copy(binary, programs / "quorate")
        docker = Docker(programs, packages, postgres[0] if postgres else None)
        networks = [Network(folder / it, programs, packages) for it in ("trial", "real", "spare")]
        try:
            guide = Guide(docker, networks[0])
            follow(guide, *networks[1:])
        except GuideError as error:
            for log in sorted(folder.glob("*/*/*.log")):
                print(f"--- the end of {log}", *log.read_text().splitlines()[-8:], sep="\n")
            sys.exit(f"guide: {error}")
        finally:
            for network in networks:
                network.close()
            # Some disks take a minute to delete all machines in turn, and seconds at the same time.
            shell("find . -mindepth 2 -maxdepth 2 | xargs -n 1 -P 16 rm -rf", folder)
    print(f"commands: {guide.count}")


if __name__ == "__main__":
    main()
