//! Puts the eBPF programs into `$OUT_DIR`, from where the binary includes them.
//!
//! With plain cargo, this script compiles them. If the machine lacks the tools, it warns and writes empty files, and each agent
//! then answers probes by its socket.
//!
//! xtask compiles them itself, and names their directory in `DETECTOR_EBPF`. Its first demo and its lint do not wait for them.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use anyhow::{Context, Result, bail, ensure};
use xtask_ebpf::compiler::Compiler;
use xtask_ebpf::{Build, OBJECTS, cache, linker};

/// The inputs of the eBPF programs, from the top of the repository.
const SOURCES: [&str; 4] = ["detector-ebpf", "detector-common", "Cargo.toml", "Cargo.lock"];

fn main() -> Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=DETECTOR_EBPF");
    let variable = |name: &str| env::var_os(name).with_context(|| format!("{name}: cargo sets it"));
    let out_dir = PathBuf::from(variable("OUT_DIR")?);
    let arch = variable("CARGO_CFG_TARGET_ARCH")?;
    let arch = arch.to_string_lossy();
    let objects = match env::var_os("DETECTOR_EBPF") {
        Some(folder) => prebuilt(&Path::new(&folder).join(&*arch)).context("reading the eBPF programs")?,
        None => match find_tools() {
            Ok((compiler, linker)) => build(&Build {
                compiler: &compiler,
                linker: &linker,
                root: Path::new(&variable("CARGO_MANIFEST_DIR")?)
                    .parent()
                    .context("the package has no parent")?,
                target: &out_dir.join("ebpf"),
                arch: &arch,
            })?,
            Err(missing) => {
                warn(&missing);
                vec![Vec::new(); OBJECTS.len()]
            }
        },
    };
    for (name, object) in OBJECTS.iter().zip(objects) {
        fs::write(out_dir.join(format!("{name}.o")), object)?;
    }
    Ok(())
}

/// Reads the objects that xtask has built.
fn prebuilt(folder: &Path) -> io::Result<Vec<Vec<u8>>> {
    let read = |name| {
        let object = folder.join(format!("{name}.o"));
        // If a watched file is missing, cargo takes it for changed. It would then build this package again at
        // every call. So the script creates an empty file until the real one exists.
        if !object.exists() {
            fs::create_dir_all(folder)?;
            // Another build may have written the real file in the meantime, so nothing is truncated.
            fs::OpenOptions::new().append(true).create(true).open(&object)?;
        }
        println!("cargo::rerun-if-changed={}", object.display());
        fs::read(object)
    };
    OBJECTS.into_iter().map(read).collect()
}

/// Finds the compiler and bpf-linker.
fn find_tools() -> Result<(Compiler, PathBuf)> {
    for name in ["EBPF_RUSTC", "BPF_LINKER", "DETECTOR_CACHE"] {
        println!("cargo::rerun-if-env-changed={name}");
    }
    let compiler = Compiler::choose()?;
    let Some(linker) = linker::find(&cache::folder()?, &compiler)? else {
        bail!("there is no bpf-linker for LLVM {}", compiler.version.llvm_major);
    };
    Ok((compiler, linker))
}

/// Says what is missing, and lets cargo run this script again when xtask has installed a tool.
fn warn(missing: &anyhow::Error) {
    println!(
        "cargo::warning=The detector is built without its eBPF programs, so each agent answers probes by its socket."
    );
    for line in format!("{missing:#}").lines() {
        println!("cargo::warning={line}");
    }
    println!("cargo::warning=fix: in a clone of the repository, `cargo xtask build` installs the tools");
    if let Ok(cache) = cache::folder() {
        let tools = linker::tools_folder(&cache);
        // If that fails, cargo runs this script at every call, which only costs time.
        let _ = fs::create_dir_all(&tools);
        println!("cargo::rerun-if-changed={}", tools.display());
    }
}

/// Compiles the objects. An error in their sources fails the build.
fn build(build: &Build<'_>) -> Result<Vec<Vec<u8>>> {
    for source in SOURCES {
        println!("cargo::rerun-if-changed={}", build.root.join(source).display());
    }
    let output = build
        .command()?
        .output()
        .context("cannot start cargo for the eBPF programs")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "the eBPF programs do not compile:\n{errors}"
    );
    OBJECTS
        .iter()
        .map(|name| Ok(fs::read(build.object(name))?))
        .collect()
}
