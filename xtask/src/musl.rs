//! Builds the static binary, if the Rust target and a C compiler for musl are installed.
//!
//! The Rust target is not enough, because `ring` and `mimalloc` contain C code.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::ExitCode,
};

pub(crate) const TARGET: &str = "x86_64-unknown-linux-musl";

/// The variable from which the crate `cc` reads the compiler for this target.
const COMPILER_VARIABLE: &str = "CC_x86_64_unknown_linux_musl";

/// The usual names of that compiler.
const COMPILERS: [&str; 2] = ["musl-gcc", "x86_64-linux-musl-gcc"];

/// The exit code for a missing prerequisite, which differs from that of a failed build.
const NOT_INSTALLED: u8 = 2;

/// Builds the binary, and checks that it is static.
pub(crate) fn run() -> ExitCode {
    let compiler = match check_prerequisites() {
        Ok(compiler) => compiler,
        Err(missing) => {
            eprintln!("musl: not built: {missing}");
            return ExitCode::from(NOT_INSTALLED);
        }
    };
    crate::exit_code("musl", build(&compiler))
}

fn build(compiler: &Path) -> Result<(), String> {
    let mut command = crate::cargo();
    command.args(["build", "--locked", "--release", "--package", "quorate-cli"]);
    crate::run_to_success(command.args(["--target", TARGET]).env(COMPILER_VARIABLE, compiler))?;
    let binary = crate::target().join(TARGET).join("release/quorate");
    if !is_static(&binary).map_err(|error| format!("{}: {error}", binary.display()))? {
        return Err(format!("{} needs a dynamic loader", binary.display()));
    }
    println!("musl: {} is static", binary.display());
    Ok(())
}

/// Returns the C compiler. An error says what is missing, and how to install it.
fn check_prerequisites() -> Result<PathBuf, String> {
    let installed = || COMPILERS.into_iter().find_map(crate::find_program);
    let compiler = env::var_os(COMPILER_VARIABLE).map(PathBuf::from).or_else(installed);
    let compiler = compiler.ok_or_else(|| {
        format!(
            "no C compiler for {TARGET} was found; install {} (Debian: musl-tools), or set \
             ${COMPILER_VARIABLE}",
            COMPILERS.join(" or ")
        )
    })?;
    let sysroot = PathBuf::from(crate::output("rustc", &["--print", "sysroot"])?);
    if sysroot.join("lib/rustlib").join(TARGET).join("lib").is_dir() {
        return Ok(compiler);
    }
    Err(format!("the target is not installed: rustup target add {TARGET}"))
}

/// Whether a little-endian ELF-64 binary needs no loader, that is, has no PT_INTERP header.
fn is_static(binary: &Path) -> Result<bool, String> {
    const INTERPRETER: u32 = 3;
    let bytes = fs::read(binary).map_err(|error| error.to_string())?;
    let read_number = |offset: usize, length: usize| {
        let part = bytes.get(offset..offset + length)?;
        Some(part.iter().rev().fold(0_u64, |number, byte| number << 8 | u64::from(*byte)))
    };
    let number = |offset, length| read_number(offset, length).ok_or("the file is truncated");
    if bytes.get(..6) != Some(b"\x7fELF\x02\x01") {
        return Err("the file is not a 64-bit ELF binary".to_owned());
    }
    let (first, size, count) = (number(32, 8)?, number(54, 2)?, number(56, 2)?);
    for index in 0..count {
        let offset = usize::try_from(first + index * size).map_err(|error| error.to_string())?;
        if number(offset, 4)? == u64::from(INTERPRETER) {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binary_that_asks_for_a_loader_is_not_static() {
        assert_eq!(is_static(&env::current_exe().unwrap()), Ok(!cfg!(target_env = "gnu")));
        let dir = env::temp_dir().join(format!("quorate-elf-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let file = dir.join("elf");
        let mut header = vec![0; 64 + 56];
        header[..6].copy_from_slice(b"\x7fELF\x02\x01");
        (header[32], header[54], header[56]) = (64, 56, 1);
        header[64] = 1; // PT_LOAD
        fs::write(&file, &header).unwrap();
        assert_eq!(is_static(&file), Ok(true));
        header[64] = 3; // PT_INTERP
        fs::write(&file, &header).unwrap();
        assert_eq!(is_static(&file), Ok(false));
        fs::write(&file, &header[..60]).unwrap();
        assert_eq!(is_static(&file), Err("the file is truncated".to_owned()));
        fs::write(&file, "#!/bin/sh").unwrap();
        assert!(is_static(&file).is_err());
        fs::remove_dir_all(dir).unwrap();
    }
}
