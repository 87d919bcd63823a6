"""lie.py BINARY [PORT]

Records lie.svg. It runs the README's commands with tour.sh, which also checks their output, and
then types them at a pace that one can read. Only the pauses are invented.

It needs `pip install termtosvg-ng==1.4.1`. The gateways' ports start at PORT (default 7400).
"""

import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path

IMAGES = Path(__file__).resolve().parent
CHECKOUT = IMAGES.parents[1]
COLUMNS, ROWS = 104, 17
KEY_S, READING_S = 0.03, 1.5
# One for each of the README's commands that begin with the binary's path.
COMMENTS = [
    "Write through one replica",
    "Read through another",
    "Make the replica on port 7402 lie",
    "The client refuses its response",
]
COLOURS = {"#": 36, "verified": 32, "error": 91}


def run_readme(binary, port):
    """Returns each command after the start of the cluster, with the lines that it has printed."""
    tour = [CHECKOUT / "docs/tour.sh", Path(binary).resolve(), port, "README.md"]
    steps = re.split(r"(?m)^\$ .*\n", subprocess.check_output(tour, text=True))[2:]
    readme = (CHECKOUT / "README.md").read_text()
    commands = re.findall(r"(?m)^target/quick/(quorate .*)", readme)
    assert len(commands) == len(steps) == len(COMMENTS)
    return zip(commands, map(str.splitlines, steps))


def coloured(line):
    colour = next((code for start, code in COLOURS.items() if line.startswith(start)), 0)
    return f"\x1b[{colour}m{line}\x1b[0m\r\n"


def events(steps):
    """Yields each piece of text, and the pause that follows it."""
    for comment, (command, output) in zip(COMMENTS, steps):
        yield coloured(f"# {comment}") + "$ ", 0.8
        for word in re.findall(r"\S+ ?", command):
            yield word, KEY_S * len(word)
        yield "\r\n" + "".join(map(coloured, output)), READING_S
    yield "$ ", 2 * READING_S


def main(binary, port="7400"):
    lines, now = [{"version": 2, "width": COLUMNS, "height": ROWS}], 0.0
    for text, pause in events(run_readme(binary, port)):
        lines.append([round(now, 2), "o", text])
        now += pause
    with tempfile.NamedTemporaryFile("w", suffix=".cast") as cast:
        print(*map(json.dumps, lines), sep="\n", file=cast, flush=True)
        render = [sys.executable, "-m", "termtosvg", "render", cast.name, IMAGES / "lie.svg"]
        subprocess.run([*render, "--template", "gjm8", "--loop-delay", "3000"], check=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
