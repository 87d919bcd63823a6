//! Compiles the vDSO through which a traced program reads the agreed clock.

use std::{env, error::Error, fs, path::PathBuf, process::Command};

const FLAGS: [&str; 8] = [
    "-O2",
    "-fPIC",
    "-shared",
    "-nostdlib",
    "-s",
    "-fno-stack-protector",
    "-mgeneral-regs-only",
    "-Wl,-T,vdso/vdso.ld,-soname,linux-vdso.so.1,--hash-style=both,--build-id=none,--no-undefined",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=vdso");
    let image = PathBuf::from(env::var("OUT_DIR")?).join("vdso.so");
    if env::var("CARGO_CFG_TARGET_ARCH")? != "x86_64" {
        // Only x86-64 has the tracer.
        return Ok(fs::write(image, "")?);
    }
    // `CFLAGS` could add relocations, so only the compiler's path is taken.
    let mut compiler = Command::new(cc::Build::new().try_get_compiler()?.path());
    match compiler.args(FLAGS).args(["vdso/vdso.c", "-o"]).arg(image).status()?.success() {
        true => Ok(()),
        false => Err(format!("{compiler:?} failed").into()),
    }
}
