"""check.py BINARY PACKAGES

Follows the guide as four organisations, and runs each command of its `console` blocks as printed.
Only an organisation's letter and the placeholders ID and VERSION are replaced. Docker, systemd and
the certificate authority are imitated. PACKAGES is a folder into which pip has installed Flask.

Run it as root, in a new network namespace and a new mount namespace.
"""

from __future__ import annotations

import re
import signal
import sys
import tempfile
from pathlib import Path

import image
from machines import Machine, Network
from pages import Command, GuideError, Page

PLACEHOLDERS = {"ID": r"^proposal (\S+)", "VERSION": r"^version +(\S+)"}


def adapted(command: Command, machine: Machine) -> Command:
    """Returns the first operator's command for another one, who sees other output."""
    if machine.name == "a":
        return command
    own_names = r"(?<=org-)a|(?<=--host )a|(?<=(?:toml|.txt) )a(?=\.t\w+$)"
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
    def __init__(self, folder: Path, packages: Path) -> None:
        self.folder = folder
        names = ["program", "verify", "setup", "monitor", "deploy", "backup", "members"]
        self.pages = {name: Page(f"guide/{name}") for name in names}
        self.pages["replica"] = Page("repair/replica")
        self.count = sum(len(page.waiting) for page in self.pages.values())
        page, base = self.pages["program"], image.base_layer(packages)
        (program,), (dockerfile,) = page.blocks("python"), page.blocks("dockerfile")
        second = program + '\n@app.get("/version")\ndef version():\n    return "second"\n'
        for name, text in {"shop.tar": program, "shop-2.tar": second}.items():
            (folder / name).write_bytes(image.build(dockerfile, base, text))
        (folder / "requests.jsonl").write_text(page.blocks("json")[0])
        setup = self.pages["setup"]
        self.profile = [setup.take("cd"), setup.take("export")]
        self.new_keys = [setup.take("quorate member new"), setup.take("cp")]

    def try_program(self, machine: Machine) -> None:
        program, verify = self.pages["program"], self.pages["verify"]
        machine.receive(self.folder / "shop.tar", self.folder / "requests.jsonl")
        machine.run(self.profile[0])
        machine.keep_running(program.take("quorate dev"))
        for page in program, verify:
            while page.waiting:
                command = page.take("")
                if command.text.startswith("quorate proxy"):
                    machine.keep_running(command)
                else:
                    machine.run(command)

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
            machine.receive(self.folder / "shop.tar")
        outputs = run_at_all(machines, page.take("quorate init"))
        if len({re.findall("fingerprint.*", output)[0] for output in outputs}) != 1:
            raise GuideError("the fingerprints differ")
        self.start(machines)
        run_at_all(machines, page.take("quorate status --check"), is_retried=True)
        machines[0].run(page.take("quorate curl"))

    def monitor(self, machine: Machine) -> None:
        page = self.pages["monitor"]
        machine.run(page.take("quorate status"))
        machine.stop()
        machine.start_replica()
        machine.run(page.take("until"))
        machine.run(page.take("quorate audit"))

    def deploy(self, machines: list[Machine]) -> None:
        page = self.pages["deploy"]
        for machine in machines[:3]:
            machine.receive(self.folder / "shop-2.tar")
        run_at_all(machines[:2], page.take("quorate deploy --image"))
        machines[2].run(page.take("quorate deploy --image"))
        wait_for_all(machines)
        check_second_version(machines[0])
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
        page = self.pages["replica"]
        machine.lose_disk()
        machine.run(page.take("tar"))
        machine.start_replica()
        machine.run(page.take("quorate status --check"), is_retried=True)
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


def check_second_version(machine: Machine) -> None:
    url = f"https://{machine.name}.example:7400"
    machine.run(Command(f"quorate curl {url}/version", ["second.."]))
    machine.run(Command(f"quorate curl {url}/shops/tea/orders", ['[[1,"tea"]]']))


def follow(guide: Guide, trial: Network, real: Network, spare: Network) -> None:
    guide.try_program(trial.add("a")[0])
    trial.close()
    machines = real.add("abcd")
    guide.set_up(machines)
    guide.monitor(machines[0])
    guide.deploy(machines)
    guide.back_up(machines)
    guide.lose_disk(machines[3])
    guide.change_members(machines, real.add("e")[0])
    real.close()
    guide.rehearse_recovery(machines, spare.add("abcd"))
    for page in guide.pages.values():
        page.check_done()


def main() -> None:
    binary, packages = map(Path, sys.argv[1:])
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(1))
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        folder.chmod(0o755)
        guide = Guide(folder, packages)
        networks = [Network(folder / name, binary) for name in ("trial", "real", "spare")]
        try:
            follow(guide, *networks)
        except GuideError as error:
            for log in sorted(folder.glob("*/*/*.log")):
                print(f"--- the end of {log}", *log.read_text().splitlines()[-8:], sep="\n")
            sys.exit(f"guide: {error}")
        finally:
            for network in networks:
                network.close()
    print(f"commands: {guide.count}")


if __name__ == "__main__":
    main()
