//! `cargo xtask build`: builds the programs of this checkout.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use xtask_ebpf::compiler::Compiler;
use xtask_ebpf::remap_paths;
use xtask_options::Arch;

use crate::command::{capture, cargo, tool};
use crate::host::debian;
use crate::host::steps::Steps;
use crate::host::workspace::{Profile, Workspace};
use crate::tools::ebpf;
use crate::tools::setup::{self, Need};

/// Time on two cores: of the first build with all dependencies, and of the next builds.
const EXPECTED: [Duration; 2] = [Duration::from_secs(7 * 60), Duration::from_secs(20)];
/// The same for the optimised detector.
const EXPECTED_RELEASE: [Duration; 2] = [Duration::from_secs(9 * 60), Duration::from_secs(3 * 60)];

#[derive(Args)]
pub(crate) struct Options {
    /// Builds the optimised binary that is deployed
    #[arg(long)]
    release: bool,
    /// Architecture of the hosts; default: that of this machine
    #[arg(long, value_enum, default_value_t = Arch::HOST, hide_default_value = true)]
    arch: Arch,
}

/// Builds the detector with its kernel programs, and prints its path.
#[expect(clippy::print_stdout, reason = "scripts read the path")]
pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let profile = if options.release {
        Profile::Release
    } else {
        Profile::Dev
    };
    let detector = build_detector(workspace, &workspace.steps()?, profile, options.arch)?;
    println!("{}", detector.display());
    Ok(())
}

/// Builds the detector with its kernel programs. Installs the packages that the build needs.
pub(crate) fn build_detector(
    workspace: &Workspace,
    steps: &Steps,
    profile: Profile,
    arch: Arch,
) -> Result<PathBuf> {
    build_product(workspace, steps, &["detector"], profile, arch)
}

/// The same for these programs of the product. Gives the path of the first one.
pub(crate) fn build_product(
    workspace: &Workspace,
    steps: &Steps,
    names: &[&str],
    profile: Profile,
    arch: Arch,
) -> Result<PathBuf> {
    build_with(
        prepare(workspace, steps, arch)?,
        workspace,
        steps,
        names,
        profile,
        arch,
    )
}

/// Installs the compilers for this architecture, and builds the kernel programs. Returns a `cargo build` of the workspace.
pub(crate) fn prepare(workspace: &Workspace, steps: &Steps, arch: Arch) -> Result<Command> {
    setup::install_packages(steps, &[Need::KernelPrograms])?;
    ebpf::build(workspace, steps, arch)?;
    let cargo = if arch == Arch::HOST {
        cargo()
    } else {
        cross_cargo(steps, arch)?
    };
    Ok(select_product(cargo, workspace))
}

/// Builds these programs for this machine, and gives the path of the first one. The others are in the same folder.
pub(crate) fn build_programs(
    workspace: &Workspace,
    steps: &Steps,
    names: &[&str],
    profile: Profile,
) -> Result<PathBuf> {
    build_with(
        select_product(cargo(), workspace),
        workspace,
        steps,
        names,
        profile,
        Arch::HOST,
    )
}

/// Starts a build of the whole workspace. Features are then the same as for the tests, so cargo builds no dependency twice.
fn select_product(cargo: Command, workspace: &Workspace) -> Command {
    let mut build = workspace.run_with(cargo, "build");
    build.arg("--workspace");
    build
}

/// Completes a `cargo build` that has selected its packages, runs it, and gives the path of the first program.
pub(crate) fn build_with(
    mut cargo: Command,
    workspace: &Workspace,
    steps: &Steps,
    names: &[&str],
    profile: Profile,
    arch: Arch,
) -> Result<PathBuf> {
    cargo
        .arg("--locked")
        .arg(format!("--target={}", arch.triple()))
        .args(names.iter().map(|name| format!("--bin={name}")));
    let [first, again] = match profile {
        Profile::Dev => EXPECTED,
        Profile::Release => {
            optimise(&mut cargo, workspace);
            EXPECTED_RELEASE
        }
    };
    let folder = workspace.programs(arch, profile);
    let are_new = names.iter().any(|name| !folder.join(name).exists());
    steps.run(
        &format!("programs {}", names.join(", ")),
        if are_new { first } else { again },
        |log| log.run(&mut cargo),
    )?;
    Ok(names.first().map(|name| folder.join(name)).unwrap_or(folder))
}

/// Selects the profile of a release.
pub(crate) fn optimise(cargo: &mut Command, workspace: &Workspace) {
    cargo
        .arg("--release")
        .env("CARGO_ENCODED_RUSTFLAGS", release_flags(&workspace.root));
}

/// The flags of the files in `.cargo`. Flags in the environment replace them.
const CONFIG_FLAGS: [&str; 2] = ["-Ctarget-feature=+crt-static", "--cfg=poly1305_backend=\"soft\""];

/// These flags, and names instead of this machine's folders. So the same commit gives the same
/// program in each folder.
fn release_flags(root: &Path) -> String {
    let mut flags = CONFIG_FLAGS.map(str::to_owned).to_vec();
    flags.extend(remap_paths(root));
    flags.join("\u{1f}")
}

/// A cargo that builds programs for another architecture. Installs a C compiler for it, which is also the linker.
fn cross_cargo(steps: &Steps, arch: Arch) -> Result<Command> {
    let packages: &[&str] = match arch {
        Arch::Amd64 => &["gcc-x86-64-linux-gnu", "libc6-dev-amd64-cross"],
        Arch::Arm64 => &["gcc-aarch64-linux-gnu", "libc6-dev-arm64-cross"],
    };
    debian::install(steps, packages)?;
    let triple = arch.triple();
    let (mut cross, _) = cargo_for(steps, triple)?;
    let linker = format!("CARGO_TARGET_{}_LINKER", triple.to_uppercase().replace('-', "_"));
    cross.env(linker, format!("{}-linux-gnu-gcc", arch.rust()));
    Ok(cross)
}

/// A cargo that has Rust's standard library for this target. If rustup has not installed it, cargo builds it from its
/// sources, with the compiler that is returned too.
pub(crate) fn cargo_for(steps: &Steps, triple: &str) -> Result<(Command, Option<Compiler>)> {
    let sysroot = capture(tool("rustc").args(["--print", "sysroot"]))?;
    if Path::new(sysroot.trim())
        .join("lib/rustlib")
        .join(triple)
        .is_dir()
    {
        return Ok((cargo(), None));
    }
    let missing = || format!("the standard library is missing; `rustup target add {triple}` installs it");
    let with_sources = || Compiler::choose().ok().filter(Compiler::has_sources);
    if with_sources().is_none() {
        debian::install(steps, &["rust-web-src", "rustc-web"]).with_context(missing)?;
    }
    let compiler = with_sources().with_context(missing)?;
    let mut cargo = compiler.cargo();
    cargo.arg("-Zbuild-std");
    Ok((cargo, Some(compiler)))
}

#[cfg(test)]
mod tests {
    use super::CONFIG_FLAGS;

    #[test]
    fn release_has_the_flags_of_all_other_builds() {
        let config = concat!(
            include_str!("../../../.cargo/static.toml"),
            include_str!("../../../.cargo/config.toml")
        );
        for flag in CONFIG_FLAGS {
            assert!(config.contains(flag), "{flag}");
        }
    }
}
