//! IO: opens a file that somebody saved, as a stream of UTF-8. It may be compressed, in UTF-16, or standard input.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use encoding_rs::{UTF_16BE, UTF_16LE};
use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::read::MultiGzDecoder;

use crate::bounded;

/// The name of standard input.
pub const STANDARD_INPUT: &str = "-";

/// Number of bytes that tell the format of a file.
const HEAD: u64 = 4096;

/// First bytes of rarer kinds of compression, and their programs. The binary of the agents does not carry their code.
const PROGRAMS: [(&[u8], &str); 4] = [
    (b"\xfd7zXZ\0", "xz"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
    (b"BZh", "bzip2"),
    (b"\x04\x22\x4d\x18", "lz4"),
];

/// Files that are no text: a position, the bytes there, and the advice.
const NO_TEXT: [(usize, &[u8], &str); 3] = [
    (0, b"PK\x03\x04", "a zip archive; unpack it first"),
    (257, b"ustar", "a tar archive; unpack it first"),
    (
        0,
        b"LPKSHHRH",
        "a journal; convert it with `journalctl --file FILE`",
    ),
];

type Stream = Box<dyn Read + Send>;

/// Opens a file. Bytes that are not UTF-8 stay as they are, unless the file is in UTF-16.
///
/// # Errors
/// The file cannot be read, or it is no text.
pub fn open(path: &Path) -> io::Result<impl BufRead + use<>> {
    let file: Stream = if path == Path::new(STANDARD_INPUT) {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path)?)
    };
    let (head, text) = peek(decompress(file)?)?;
    for (position, bytes, advice) in NO_TEXT {
        if head.get(position..).is_some_and(|head| head.starts_with(bytes)) {
            return Err(io::Error::other(format!("this is {advice}")));
        }
    }
    // Windows saves the output of commands in UTF-16, and not always with a byte order mark.
    let encoding = match head[..] {
        [1..=0xfd, 0, 1..=0xff, 0, ..] => Some(UTF_16LE),
        [0, 1..=0xff, 0, 1..=0xff, ..] => Some(UTF_16BE),
        _ => None,
    };
    let decoder = DecodeReaderBytesBuilder::new()
        .encoding(encoding)
        .utf8_passthru(true)
        .strip_bom(true)
        .build(text);
    Ok(BufReader::new(decoder))
}

/// Reads a whole file. `limit` holds for the file and for its text, in bytes.
///
/// # Errors
/// As for [`open`] and [`bounded::read`].
pub fn read(path: &Path, limit: u64) -> io::Result<String> {
    bounded::check_size(path.metadata().map_or(0, |file| file.len()), limit)?;
    String::from_utf8(bounded::read(open(path)?, limit)?).or_else(|error| {
        // A replacement character has three bytes, and a text grows by doubling.
        bounded::check_memory(error.as_bytes().len().saturating_mul(4), limit)?;
        Ok(String::from_utf8_lossy(error.as_bytes()).into_owned())
    })
}

/// Returns a line without the colours of a terminal, and without the special spaces of a web page.
#[must_use]
pub fn plain(line: &str) -> String {
    let mut parts = line.split('\u{1b}');
    let first = parts.next().unwrap_or_default();
    let is_last_of_sequence = |c: char| c.is_ascii_alphabetic();
    let rest = parts.map(|part| part.split_once(is_last_of_sequence).map_or("", |(_, text)| text));
    let text: String = std::iter::once(first).chain(rest).collect();
    if text.is_ascii() {
        return text;
    }
    text.replace(['\u{200b}', '\u{feff}'], "")
        .replace(|c: char| c.is_whitespace() && !c.is_ascii(), " ")
}

/// Returns the first bytes, and the whole stream.
fn peek(mut stream: Stream) -> io::Result<(Vec<u8>, Stream)> {
    let mut head = Vec::new();
    stream.by_ref().take(HEAD).read_to_end(&mut head)?;
    Ok((head.clone(), Box::new(Cursor::new(head).chain(stream))))
}

fn decompress(file: Stream) -> io::Result<Stream> {
    let (head, file) = peek(file)?;
    if head.starts_with(b"\x1f\x8b") {
        return Ok(Box::new(MultiGzDecoder::new(file)));
    }
    match PROGRAMS.iter().find(|(start, _)| head.starts_with(start)) {
        Some((_, program)) => Ok(Box::new(Decompressor::start(program, file)?)),
        None => Ok(file),
    }
}

/// The output of a program that decompresses a file.
struct Decompressor {
    program: &'static str,
    process: Child,
    output: ChildStdout,
}

impl Decompressor {
    #[expect(
        clippy::disallowed_methods,
        reason = "a thread feeds the program while the caller reads its output"
    )]
    fn start(program: &'static str, mut file: Stream) -> io::Result<Self> {
        let mut process = Command::new(program)
            .arg("-dc")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| {
                io::Error::other(format!(
                    "this file needs the program {program} ({error}); install it, or decompress the file first"
                ))
            })?;
        let pipes = process.stdin.take().zip(process.stdout.take());
        let (mut input, output) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
        // After an error, the input ends too early, and the program fails.
        std::thread::Builder::new().spawn(move || io::copy(&mut file, &mut input))?;
        Ok(Self {
            program,
            process,
            output,
        })
    }
}

impl Read for Decompressor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.output.read(buffer)?;
        if length == 0 && !buffer.is_empty() && !self.process.wait()?.success() {
            let program = self.program;
            return Err(io::Error::other(format!(
                "{program} cannot decompress it, so it is damaged or incomplete"
            )));
        }
        Ok(length)
    }
}

impl Drop for Decompressor {
    fn drop(&mut self) {
        // Usually the program has already ended.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::indexing_slicing, reason = "a test may panic")]
    use std::io::{self, ErrorKind};
    use std::process::Command;

    use tempfile::NamedTempFile;

    use super::read;

    const TEXT: &str = "first\r\nZürich\r\n";

    fn file(bytes: &[u8]) -> NamedTempFile {
        let file = NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        file
    }

    fn text(bytes: &[u8]) -> io::Result<String> {
        read(file(bytes).path(), 1_000)
    }

    fn compressed(program: &str, bytes: &[u8]) -> Vec<u8> {
        let file = file(bytes);
        let output = Command::new(program).arg("-c").arg(file.path()).output();
        output.unwrap().stdout
    }

    /// Whether this test has to skip itself. A minimal system has gzip, but no xz.
    fn lacks_xz() -> bool {
        let is_missing = Command::new("xz").arg("--version").output().is_err();
        if is_missing {
            detector_test_support::skip::skipped("xz", "it is not installed").unwrap();
        }
        is_missing
    }

    #[test]
    fn each_encoding_and_compression_gives_the_same_text() {
        if lacks_xz() {
            return;
        }
        let marked = format!("\u{feff}{TEXT}");
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
        let (first, second) = TEXT.as_bytes().split_at(3);
        let forms: [Vec<u8>; 8] = [
            TEXT.into(),
            marked.clone().into(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            utf16(TEXT, u16::to_le_bytes),
            compressed("gzip", &utf16(TEXT, u16::to_be_bytes)),
            [compressed("gzip", first), compressed("gzip", second)].concat(),
            compressed("xz", TEXT.as_bytes()),
        ];
        for bytes in forms {
            assert_eq!(text(&bytes).unwrap(), TEXT, "{bytes:x?}");
        }
        assert_eq!(text(b"Z\xfcrich").unwrap(), "Z\u{fffd}rich");
    }

    #[test]
    fn incomplete_file_and_archive_are_errors() {
        if lacks_xz() {
            return;
        }
        for program in ["gzip", "xz"] {
            let bytes = compressed(program, TEXT.as_bytes());
            assert!(text(&bytes[..bytes.len() - 9]).is_err(), "{program}");
        }
        let tar = [&[b'a'; 257][..], b"ustar"].concat();
        let error = text(&compressed("gzip", &tar)).unwrap_err();
        assert!(error.to_string().contains("tar archive"), "{error}");
    }

    #[test]
    fn limit_holds_before_and_after_decompression() {
        let bomb = compressed("gzip", &[b'a'; 1_001]);
        assert_eq!(text(&bomb).unwrap_err().kind(), ErrorKind::FileTooLarge);
        // Its first bytes would give another error, if they were read.
        let huge = file(b"PK\x03\x04");
        huge.as_file().set_len(1_001).unwrap();
        assert_eq!(
            read(huge.path(), 1_000).unwrap_err().kind(),
            ErrorKind::FileTooLarge
        );
    }
}
