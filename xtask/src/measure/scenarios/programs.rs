//! Measures the programs in `bench/programs` behind four replicas. Each replica runs an instance.

use super::{Scenario, connection_rows, rounds, seconds};
use crate::{
    find_program,
    measure::{
        load::{Load, Request},
        machine::memory_mib,
        options::{Flag, Kind},
        runner::{Report, Runner},
        system::{System, fetch},
        table::{Column, P50, P99, THROUGHPUT, Table},
        usage::Usage,
    },
    path_error, require_program, stdout_of,
};
use std::{fs, path::Path, process::Command};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "programs",
    about: "HTTP programs in Go, Node, Python and Flask with gunicorn, where these are installed",
    flags: &[
        Flag::new("baseline", Kind::Text, "", "a second `quorate` binary to compare with"),
        Flag::new("image", Kind::Text, "", "also run them in this image, which needs their tools"),
        connection_rows("1,50"),
        rounds("1"),
        seconds("10"),
    ],
    run,
};

pub(super) const FILES: &str = "bench/programs";
pub(super) const FLASK: &str = "exec gunicorn -b 127.0.0.1:$PORT notes:app";

/// The folder of the programs, in an image too.
const VOLUME: &str = "bench";

/// Each program's name in the table, the tool that it needs, and the command that starts it.
const PROGRAMS: [(&str, &str, &str); 4] = [
    ("Go", "go", "./counter"),
    ("Node", "node", "exec node counter.mjs"),
    ("Python, which closes each connection", "python3", "exec python3 counter.py"),
    ("Flask writes to SQLite", "gunicorn", FLASK),
];

/// Copies and compiles the programs. Returns their folder.
pub(super) fn build_programs(runner: &Runner) -> Result<String, String> {
    let (sources, files) = (Path::new(FILES), runner.dir.join("files").join(VOLUME));
    fs::create_dir_all(&files).map_err(path_error(&files))?;
    for name in ["counter.mjs", "counter.py", "notes.py"] {
        fs::copy(sources.join(name), files.join(name)).map_err(path_error(sources))?;
    }
    for (go, name) in
        ["counter", "shop"].into_iter().filter_map(|it| Some((find_program("go")?, it)))
    {
        let paths = [files.join(name), sources.join(name).with_extension("go")];
        stdout_of(Command::new(go).args(["build", "-o"]).args(paths))?;
    }
    Ok(files.to_string_lossy().into_owned())
}

fn run(runner: &mut Runner) -> Result<Report, String> {
    let files = build_programs(runner)?;
    let costs = ["processor µs", "switches", "waits per instance"].map(|it| Column::Median(it, 0));
    let mut table =
        Table::new(&["program", "connections"], &[[THROUGHPUT, P50, P99], costs].concat());
    let mut ratios = Table::new(
        &["Go"],
        &[Column::Median("this", 0), Column::Median("other", 0), Column::Ratio("ratio")],
    );
    for _ in runner.rounds() {
        for (name, tool, command) in PROGRAMS {
            if find_program(tool).is_none() {
                eprintln!("skipped {name}: {tool} is not installed");
                continue;
            }
            let cluster = runner.start_cluster(&["--files", &files, "--run", command])?;
            add_rows(runner, &mut table, name, cluster)?;
            if let Some(cluster) = start_in_image(runner, command)? {
                add_rows(runner, &mut table, &format!("{name}, in the image"), cluster)?;
            }
            if command == FLASK {
                add_rows(
                    runner,
                    &mut table,
                    "the same, without Quorate",
                    start_alone(runner, &files, FLASK)?,
                )?;
            }
        }
        if find_program("go").is_some() {
            add_ratios(runner, &mut ratios, &files)?;
        }
    }
    let note = "Costs are per request. An instance's waits include each stop by the tracer.";
    Ok(Report { notes: vec![note.to_owned()], ..Report::new([table, ratios]) })
}

/// Starts a cluster that runs a command in the image, if there is one.
fn start_in_image(runner: &mut Runner, command: &str) -> Result<Option<System>, String> {
    let Some(image) = runner.options.text("image").map(str::to_owned) else { return Ok(None) };
    let files = runner.dir.join("files").display().to_string();
    let run = format!("sh -c 'cd /{VOLUME}; export PORT=80; {command}'");
    let (volume, port) = (format!("--volume=/{VOLUME}"), "--service-port=80");
    runner
        .start_cluster(&["--image", &image, "--files", &files, &volume, port, "--run", &run])
        .map(Some)
}

/// Starts a program without Quorate, in a copy of its folder.
pub(super) fn start_alone(runner: &Runner, files: &str, line: &str) -> Result<System, String> {
    let (mut system, address) =
        (System::new(&runner.dir.join("alone"))?, format!("127.0.0.1:{}", runner.port));
    stdout_of(Command::new("cp").arg("-rT").arg(files).arg(&system.dir))?;
    let mut command = Command::new("sh");
    command.args(["-c", line]).current_dir(&system.dir).env("PORT", runner.port.to_string());
    system.spawn("program", command.env("PYTHONDONTWRITEBYTECODE", "1"))?;
    system.wait_until_ready(|| fetch(&address, "GET", "/", ""))?;
    system.nodes.push(address);
    Ok(system)
}

/// Measures a system with each number of connections, and stops it.
fn add_rows(
    runner: &mut Runner,
    table: &mut Table,
    name: &str,
    system: System,
) -> Result<(), String> {
    for connections in runner.options.numbers("connections") {
        let load = Load::new(&system.nodes, Request::get("/"), connections);
        runner.warm_up(&load)?;
        let before = Usage::of(&system.pids);
        let sample = runner.sample(&load)?;
        let each = Usage::of(&system.pids).per_request(before, sample.responses);
        let waits = each.program_waits / system.nodes.len() as f64;
        table.add(
            &[&name, &connections],
            &[
                sample.per_second,
                sample.p50_ms,
                sample.p99_ms,
                each.processor_us,
                each.switches,
                waits,
            ],
        );
    }
    drop(system);
    Ok(())
}

fn add_ratios(runner: &mut Runner, table: &mut Table, files: &str) -> Result<(), String> {
    let (ours, baseline) =
        (runner.quorate.clone(), runner.options.text("baseline").map(require_program).transpose()?);
    // Returns the rate, and the largest replica's peak memory.
    let mut measure = |binary: &Path, options: &[&[&str]], load: &Load| {
        let cluster = System::start_cluster(
            binary,
            &runner.dir.join("quorate"),
            runner.port,
            &options.concat(),
        )?;
        let sample = runner.measure(&Load { targets: cluster.nodes.clone(), ..load.clone() })?;
        let peak = cluster
            .pids
            .iter()
            .try_fold(0.0, |peak, it| memory_mib(*it, "VmHWM").map(|it| it.max(peak)))?;
        Ok::<_, String>((sample.per_second, peak))
    };
    let mut add =
        |name: &str, this: f64, other: f64| table.add(&[&name], &[this, other, this / other]);
    let get = |path, connections| Load::new(&[], Request::get(path), connections);
    let (counter, count) = (&["--files", files, "--run", "./counter"][..], get("/", 50));
    let (traced, peak) = measure(&ours, &[counter], &count)?;
    add("traced, to untraced", traced, measure(&ours, &[counter, &["--agree=none"]], &count)?.0);
    add(
        "to writes of `kv`",
        traced,
        measure(&ours, &[], &Load::new(&[], Request::put(512), 50))?.0,
    );
    let current =
        measure(&ours, &[counter, &["--read-route=/slow"]], &get("/slow", 100).reading(true))?.0;
    add(
        "current reads of 20 ms, to ordered",
        current,
        measure(&ours, &[counter], &get("/slow", 100).reading(false))?.0,
    );
    let Some(baseline) = baseline else { return Ok(()) };
    let (old_rate, old_peak) = measure(&baseline, &[counter], &count)?;
    add("to the baseline", traced, old_rate);
    add("a replica's peak MiB, to the baseline", peak, old_peak);
    let distant: &[&[&str]] = &[
        &["--files", files, "--run", "./shop 2ms"],
        &["--replicas=4", "--sites=4", "--wan-delay=10"],
    ];
    let [new, old] = [ours, baseline].map(|it| measure(&it, distant, &get("/shops/a", 48)));
    add("2 ms per request and 10 ms between replicas, to the baseline", new?.0, old?.0);
    Ok(())
}
