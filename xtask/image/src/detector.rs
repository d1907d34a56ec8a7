//! The image of agents and stewards: one static program, and the licences.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use object::Endianness;
use object::elf::{EM_AARCH64, EM_X86_64, FileHeader64, PT_INTERP};
use object::read::elf::{FileHeader as _, ProgramHeader as _};

use crate::{Commit, Image, Layer};

/// The name in `deploy/base`, as container runtimes write it.
pub const NAME: &str = "docker.io/library/node-failure-detector:dev";

const LICENCES: [(&str, &str); 3] = [
    ("LICENSE-APACHE", include_str!("../../../LICENSE-APACHE")),
    ("LICENSE-GPL2", include_str!("../../../LICENSE-GPL2")),
    ("LICENSE-MIT", include_str!("../../../LICENSE-MIT")),
];

/// Writes the image of these programs. Each of them is for another architecture.
///
/// # Errors
/// A program needs libraries, as the image has none. Or two programs are for the same architecture.
pub fn write(programs: &[PathBuf], commit: Option<&Commit>, output: &Path) -> Result<()> {
    let mut images: Vec<Image<'_>> = Vec::new();
    let mut layers = Vec::new();
    for program in programs {
        let bytes = fs::read(program).with_context(|| format!("cannot read {}", program.display()))?;
        let architecture = architecture(&bytes).with_context(|| program.display().to_string())?;
        if images.iter().any(|image| image.architecture == architecture) {
            bail!(
                "{}: the image has a program for {architecture} already",
                program.display()
            );
        }
        images.push(Image {
            name: NAME,
            command: &["/usr/local/bin/detector"],
            architecture,
            commit,
        });
        layers.push(layer(&bytes)?);
    }
    crate::write(images.iter().zip(layers).collect(), output)
}

/// The files of the image.
fn layer(program: &[u8]) -> Result<Layer> {
    let mut layer = Layer::default();
    layer.file("usr/local/bin/detector", program, 0o755)?;
    for (name, text) in LICENCES {
        layer.file(
            &format!("usr/share/doc/node-failure-detector/{name}"),
            text.as_bytes(),
            0o644,
        )?;
    }
    Ok(layer)
}

/// The architecture of a static program.
fn architecture(program: &[u8]) -> Result<&'static str> {
    let header = FileHeader64::<Endianness>::parse(program).context("not a program for 64-bit Linux")?;
    let endian = header.endian().context("not a program for Linux")?;
    let headers = header.program_headers(endian, program)?;
    if headers.iter().any(|part| part.p_type(endian) == PT_INTERP) {
        bail!(
            "this program needs libraries, and the image has none. Build it with `cargo xtask build`. If RUSTFLAGS is set, add -Ctarget-feature=+crt-static"
        );
    }
    match header.e_machine(endian) {
        EM_X86_64 => Ok("amd64"),
        EM_AARCH64 => Ok("arm64"),
        other => bail!("a program for machine {other}; images are for x86-64 and arm64"),
    }
}

#[cfg(test)]
mod tests {
    use super::{architecture, write};

    /// The header of a static program for this ELF machine. Under plain cargo, the test itself is not static.
    fn static_program(machine: u8) -> Vec<u8> {
        let mut header = b"\x7fELF\x02\x01\x01".to_vec();
        header.resize(18, 0);
        header.push(machine);
        header.resize(64, 0);
        header
    }

    #[test]
    fn image_has_one_program_for_each_architecture() -> anyhow::Result<()> {
        let folder = tempfile::tempdir()?;
        let [amd64, arm64, image] = ["amd64", "arm64", "image.tar"].map(|name| folder.path().join(name));
        std::fs::write(&amd64, static_program(62))?;
        std::fs::write(&arm64, static_program(183))?;
        write(&[amd64.clone(), arm64], None, &image)?;
        let error = write(&[amd64.clone(), amd64], None, &image).err();
        assert!(error.is_some_and(|error| error.to_string().contains("already")));
        Ok(())
    }

    #[test]
    fn only_static_programs_are_accepted() {
        let found = [62, 183, 243].map(|machine| architecture(&static_program(machine)).ok());
        assert_eq!(found, [Some("amd64"), Some("arm64"), None]);
        let shell = std::fs::read("/bin/bash").unwrap_or_default();
        let error = architecture(&shell).err().map(|error| error.to_string());
        assert!(error.is_some_and(|error| error.contains("needs libraries")));
        assert!(architecture(b"#!/bin/sh").is_err());
    }
}
