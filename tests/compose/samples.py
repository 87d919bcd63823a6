"""Small projects, each with what Quorate makes of it differently on purpose."""

from __future__ import annotations

from dataclasses import dataclass, field

# Each command gets these variables.
SHELL = {"FROM_SHELL": "shell", "EMPTY": ""}


@dataclass
class Sample:
    """The files whose names begin with `compose` are named, in their order."""

    name: str
    files: dict[str, str | bytes]
    # For each value that differs, or for `refused`: what `pack` must print about that.
    differences: dict[str, str] = field(default_factory=dict)


def one(keys: str, top: str = "") -> str:
    """Returns a file with the one service `web`."""
    lines = "".join(f"    {line}\n" for line in keys.splitlines())
    return f"{top}\nservices:\n  web:\n    image: shop\n{lines}"


ENV_FILE = rb"""# caf%s
export PLAIN = a b  # note
COLON: 1
TAB=a%s#b
HASH= #c
SINGLE='it\'s $PLAIN \n
next'
DOUBLE="a\"b\\c\$PLAIN $PLAIN\t\a\q\0101" # note
BARE=a\$PLAIN $$PLAIN
LIST[0]=x
a.b-c=%s
FROM_SHELL
MISSING
ORDER=${STAGE:-test} $FROM_SHELL $OF_DOT
STAGE=file
""" % (b"\xe9", b"\t", "é".encode())

BASE = """x-unused: &unused {a: b}
services:
  root:
    image: shop
    user: root
    env_file: root.env
    environment: [A=root, B=root, C=$OF_DOT]
    volumes: [./conf:/etc/app:ro, "data:/data"]
    tmpfs: /run
  app: {extends: root, environment: {B: app}, command: [serve], entrypoint: [init]}
"""

STORE = """include: [inner/queue.yaml]
services:
  db:
    image: shop
    env_file: [db.env]
    environment: [OWN=$OWN, OF_DOT=$OF_DOT, ONLY_NAMED, "NAME=$COMPOSE_PROJECT_NAME"]
    secrets: [key]
    volumes: ["rows:/rows", "../top.conf:/etc/top.conf:ro"]
volumes: {rows: {}}
secrets: {key: {file: key}}
"""

SAMPLES = [
    Sample(
        "references",
        {
            ".env": "OF_DOT=dot\nFROM_SHELL=dot\nJOINED=$OF_DOT/$FROM_SHELL\n",
            "compose.yaml": one(
                """environment:
  A: $JOINED ${EMPTY-a} ${EMPTY:-b} ${UNSET:-${OF_DOT}!} ${OF_DOT:+c} $$D 5$ $UNSET
  B: ${COMPOSE_PROJECT_NAME:-demo}
  OF_DOT:
  UNSET:
user: "${UID:-33}:33"
working_dir: /srv/$OF_DOT""",
                "name: ${NAME:-my_shop}",
            ),
        },
    ),
    Sample(
        "files of variables",
        {
            ".env": "OF_DOT=dot\n",
            "one.env": ENV_FILE,
            "two.env": "\ufeffURL=db://$PLAIN@$STAGE\r\nCOLON=2\r\nGONE=1\r\n",
            "raw.env": "RAW=$2y$10$abc \"d\" # e \n  # note\nOF_DOT\n",
            "compose.yaml": one(
                """env_file:
  - one.env
  - two.env
  - one.env
  - {path: raw.env, format: raw}
  - {path: missing.env, required: false}
environment: [STAGE=live, GONE]"""
            ),
        },
    ),
    Sample(
        "scalars",
        {
            "compose.yaml": one(
                """environment: {A: True, B: FALSE, C: yes, D: "True", E: 22:22, F: 1.5, G: -7,
  H: 022, I: 8.0, J: 0x1F, K: 1_000, L: 1e3, M: 2001-01-01, N: 1.2.3, O: !!str 022, P: 0}"""
            )
        },
        {f"web.variables.{name}": "so quote them: H, I, J, K, L, M\n" for name in "HIJKLM"},
    ),
    Sample(
        "the layout of YAML",
        {
            "compose.yaml": """x-all: &all {image: shop, environment: &shared {A: a, B: b}}
services:
  web:
    <<: *all
    environment:
      <<: *shared
      B: "one
      two"
      C: >-
        folded
        text

        more
      D: |+
        kept

    command: [
    "serve",
      --port=80,
    ]
"""
        },
    ),
    Sample(
        "commands",
        {
            "compose.yaml": one(
                r"""command: a "b\.c\"d\t" 'e\f' g\ h "" i#j k"l m"'n' `o p` $$(q r)
entrypoint: >
  sh -c "one &&
  two" """
            )
        },
    ),
    Sample(
        "a command with an operator, which Docker cuts there",
        {"compose.yaml": one("command: migrate && serve")},
        {"refused": "write it as a list"},
    ),
    Sample(
        "a project whose name is its folder's",
        {"compose.yaml": one("environment: [A=$COMPOSE_PROJECT_NAME]")},
        {"refused": "add `name`"},
    ),
    Sample(
        "a second file",
        {
            "compose.yaml": one(
                """environment: {A: 1, B: 1, C: 1}
command: [a]
entrypoint: [b]
user: root
volumes: ["one:/a", "one:/b"]
tmpfs: /run""",
                "volumes: {one: {}, two: {}}",
            ),
            "compose2.yaml": one(
                """environment: {B: 2, C: !reset null}
command: c d
entrypoint: []
user: !reset null
volumes: ["two:/a:ro"]
tmpfs: [/run, /tmp]"""
            ),
        },
    ),
    Sample(
        "mounts",
        {
            "conf/a": "a",
            "scripts/start": "b",
            "empty/.gitkeep": "",
            "key": "c",
            "zone": "d",
            "compose.yaml": one(
                """volumes:
  - data:/data
  - /unnamed
  - ./conf:/etc/app:ro
  - ./scripts:/scripts
  - ./empty:/uploads
  - ./zone:/etc/localtime:ro
  - /etc/timezone:/etc/timezone:ro
  - {type: tmpfs, target: /cache}
secrets: [key, {source: key, target: other}, of_shell]
configs: [{source: text, target: /etc/text}]""",
                """volumes: {data: {}}
secrets: {key: {file: ./key}, of_shell: {environment: FROM_SHELL}}
configs: {text: {content: "for $FROM_SHELL"}}""",
            ),
        },
        {
            "web.mounts./scripts": "use a named volume in its place: ./scripts",
            "web.mounts./uploads": "stay empty on this machine: ./empty",
            "web.mounts./etc/timezone": "no service gets its machine's time zone",
        },
    ),
    Sample(
        "extends",
        {
            ".env": "OF_DOT=dot\n",
            "common/.env": "OF_DOT=ignored\n",
            "common/base.yaml": BASE,
            "common/root.env": "FROM=common\n",
            "common/conf/a": "a",
            "compose.yaml": """volumes: {data: {}, other: {}}
services:
  web:
    extends: {file: common/base.yaml, service: app}
    environment: {A: web}
    volumes: ["other:/data"]
  worker: {extends: web, command: work, user: !reset null, environment: !override [Z=1]}
  late: {image: shop, user: early, working_dir: /early}
""",
            "compose2.yaml": "services: {late: {extends: {file: common/base.yaml, service: root}}}",
        },
    ),
    Sample(
        "include",
        {
            ".env": "OF_DOT=dot\n",
            "top.conf": "top",
            "store/.env": "OWN=store\nOF_DOT=ignored\nONLY_NAMED=named\n",
            "store/db.env": "FROM=store $OF_DOT\n",
            "store/key": "key",
            "store/store.yaml": STORE,
            "store/inner/queue.yaml": "services: {queue: {image: shop, command: $OWN, tmpfs: /a}}",
            "parts/cache.yaml": "services: {cache: {image: shop, env_file: a.env, user: $WHO}}",
            "parts/more.yaml": "services: {cache: {command: [more]}}",
            "elsewhere/a.env": "FROM=elsewhere\n",
            "named.env": "WHO=named\n",
            "compose.yaml": """name: shop
include:
  - store/store.yaml
  - path: [parts/cache.yaml, parts/more.yaml]
    project_directory: elsewhere
    env_file: named.env
services:
  web: {image: shop, volumes: ["rows:/rows:ro"], environment: ["OWN=${OWN:-unset}"]}
  db: {user: changed}
""",
        },
    ),
    Sample(
        "one service in several included files",
        {
            ".env": "COMPOSE_PROJECT_NAME=\n",
            "one.yaml": one("user: one\nenvironment: [A=one, NAME=$COMPOSE_PROJECT_NAME]"),
            "two.yaml": one("user: two\nenvironment: [A=two, B=two]"),
            "compose.yaml": """name: shop
include: [one.yaml, two.yaml]
services:
  base: {image: shop, user: base, environment: [A=base, B=base, C=base]}
  web: {extends: base}
  worker: {extends: web}
""",
        },
    ),
    Sample(
        "a file outside the project",
        {"../outer.yaml": one(""), "compose.yaml": "include: [../outer.yaml]"},
        {"refused": "lies outside the folder"},
    ),
]
