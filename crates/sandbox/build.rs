//! Compiles the code that runs inside a traced program: the vDSO through which it reads the agreed
//! clock, the libraries that repeat the tracer's answers and serve OpenSSL, and an image's reaper.

use std::{env, error::Error, fs, path::PathBuf, process::Command};

const FLAGS: [&str; 7] = [
    "-O2",
    "-fPIC",
    "-nostdlib",
    "-s",
    "-fno-stack-protector",
    "-mgeneral-regs-only",
    "-Wl,--hash-style=both,--build-id=none,--no-undefined",
];

const VDSO: [&str; 3] = ["-shared", "-Wl,-T,vdso/vdso.ld,-soname,linux-vdso.so.1", "vdso/vdso.c"];

/// A cancelled thread unwinds through the library, so it needs those tables.
const LIBRARY: [&str; 12] = [
    "-shared",
    "-ffreestanding",
    "-fvisibility=hidden",
    "-fasynchronous-unwind-tables",
    "-Wl,-Bsymbolic,--eh-frame-hdr,-z,now,-z,noexecstack",
    "answers/calls.c",
    "answers/exports.c",
    "answers/files.c",
    "answers/opens.c",
    "answers/ports.c",
    "answers/rows.c",
    "answers/start.c",
];

const OPENSSL: [&str; 3] = ["-shared", "-Wl,-z,now,-z,noexecstack", "openssl/openssl.c"];

const REAPER: [&str; 3] = ["-static", "-Wl,-z,noexecstack", "reaper/reaper.c"];

fn main() -> Result<(), Box<dyn Error>> {
    compile("vdso.so", &VDSO)?;
    compile("reaper", &REAPER)?;
    compile("openssl.so", &OPENSSL)?;
    compile("answers.so", &LIBRARY)
}

/// Builds a file from the folder of the same name.
fn compile(name: &str, arguments: &[&str]) -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={}", name.trim_end_matches(".so"));
    let image = PathBuf::from(env::var("OUT_DIR")?).join(name);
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
