//! Compiles the code that runs inside a traced program: the vDSO through which it reads the agreed
//! clock, and the library that repeats the tracer's answers.

use std::{env, error::Error, fs, path::PathBuf, process::Command};

const FLAGS: [&str; 8] = [
    "-O2",
    "-fPIC",
    "-shared",
    "-nostdlib",
    "-s",
    "-fno-stack-protector",
    "-mgeneral-regs-only",
    "-Wl,--hash-style=both,--build-id=none,--no-undefined",
];

const VDSO: [&str; 2] = ["-Wl,-T,vdso/vdso.ld,-soname,linux-vdso.so.1", "vdso/vdso.c"];

/// A cancelled thread unwinds through the library, so it needs those tables.
const LIBRARY: [&str; 10] = [
    "-ffreestanding",
    "-fvisibility=hidden",
    "-fasynchronous-unwind-tables",
    "-Wl,-Bsymbolic,--eh-frame-hdr,-z,now,-z,noexecstack",
    "answers/calls.c",
    "answers/exports.c",
    "answers/files.c",
    "answers/opens.c",
    "answers/ports.c",
    "answers/start.c",
];

fn main() -> Result<(), Box<dyn Error>> {
    compile("vdso", &VDSO)?;
    compile("answers", &LIBRARY)
}

fn compile(name: &str, arguments: &[&str]) -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={name}");
    let image = PathBuf::from(env::var("OUT_DIR")?).join(name).with_extension("so");
    if env::var("CARGO_CFG_TARGET_ARCH")? != "x86_64" {
        // Only x86-64 has the tracer.
        return Ok(fs::write(image, "")?);
    }
    // `CFLAGS` could add relocations, so only the compiler's path is taken.
    let mut compiler = Command::new(cc::Build::new().try_get_compiler()?.path());
    if !compiler.args(FLAGS).args(arguments).arg("-o").arg(image).status()?.success() {
        return Err(format!("{compiler:?} failed").into());
    }
    Ok(())
}
