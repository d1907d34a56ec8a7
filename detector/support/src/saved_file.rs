//! IO: opens a file that somebody saved, as a stream of UTF-8. It may be compressed, in UTF-16, or standard input.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

use compcol::io::DecoderReader;
use compcol::{Decoder, factory, xz};

use crate::{bounded, encoding};

/// The name of standard input.
pub const STANDARD_INPUT: &str = "-";

/// Number of bytes that tell the format of a file.
const HEAD: u64 = 4096;

/// The largest dictionary that xz writes, in bytes. The library would stop at 128 MiB.
const MAX_DICTIONARY: u64 = 1536 << 20;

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

type Stream = Box<dyn Read>;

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
    Ok(BufReader::new(encoding::utf8(text)))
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
    // The library also drops other control characters, which show that a file is damaged.
    let text = if line.contains('\u{1b}') {
        anstream::adapter::strip_str(line).to_string()
    } else {
        line.to_owned()
    };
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
    let decoder: Option<Box<dyn Decoder>> = match factory::detect(&head) {
        Some("xz") => {
            let config = xz::DecoderConfig::with_max_dict_size(MAX_DICTIONARY);
            Some(Box::new(xz::Decoder::with_config(config)))
        }
        name => name.and_then(factory::decoder_by_name),
    };
    Ok(match decoder {
        Some(decoder) => Box::new(DecoderReader::new(file, decoder)),
        None => file,
    })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::indexing_slicing, reason = "a test may panic")]
    use std::io::{self, ErrorKind};
    use std::process::Command;

    use base64::prelude::{BASE64_STANDARD, Engine as _};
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

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let file = file(bytes);
        let output = Command::new("gzip").arg("-c").arg(file.path()).output();
        output.unwrap().stdout
    }

    /// The output of gzip, xz, xz with a dictionary of 256 MiB, zstd, bzip2 and lz4 for 100 copies of the text.
    fn samples() -> [Vec<u8>; 6] {
        [
            "H4sIAAAAAAAAA0vLLCou4eWKOrynKDM5g5crbZQ/yh/lj/JH+aN8IvgAeJWIq0AGAAA=",
            "/Td6WFoAAATm1rRGAgAhARYAAAB0L+Wj4AY/AB9dADMaSqwMci55a1WYjTQx69dmcCyJ0rMqxblQ0W/jG74AAB/ojRw9tQ+WAAE7wAwAAADQdCsOscRn+wIAAAAABFla",
            "/Td6WFoAAATm1rRGAgAhASAAAAAJiKV24AY/AB9dADMaSqwMci55a1WYjTQx69dmcCyJ0rMqxblQ0W/jG74AAB/ojRw9tQ+WAAE7wAwAAADQdCsOscRn+wIAAAAABFla",
            "KLUv/QRYxQAAgGZpcnN0DQpaw7xyaWNoDQoBAFqcfy4BcutrMg==",
            "QlpoOTFBWSZTWe1I+/MAAV3DjAASABAJYBwAAAQIACAAcEDQNAKVJo00GBF4RaIskXZFgi0RbItkXpF0RZIvSL4i+IvxdyRThQkO1I+/MA==",
            "BCJNGGRApyEAAAD/AWZpcnN0DQpaw7xyaWNoDQoQAP///////x5QaWNoDQoAAAAA+NXM0Q==",
]
        .map(|sample| BASE64_STANDARD.decode(sample).unwrap())
    }

    #[test]
    fn each_encoding_and_compression_gives_the_same_text() {
        let marked = format!("\u{feff}{TEXT}");
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
        let (first, second) = TEXT.as_bytes().split_at(3);
        let forms: [Vec<u8>; 6] = [
            TEXT.into(),
            marked.clone().into(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            gzip(&utf16(&marked, u16::to_be_bytes)),
            [gzip(first), gzip(second)].concat(),
        ];
        for bytes in forms {
            assert_eq!(text(&bytes).unwrap(), TEXT, "{bytes:x?}");
        }
        assert_eq!(text(b"Z\xfcrich").unwrap(), "Z\u{fffd}rich");
        for bytes in samples() {
            for parts in [1, 2] {
                let text = read(file(&bytes.repeat(parts)).path(), 10_000);
                assert_eq!(text.unwrap(), TEXT.repeat(100 * parts), "{bytes:x?}");
            }
        }
    }

    #[test]
    fn incomplete_file_and_archive_are_errors() {
        for bytes in samples() {
            for missing in [1, 9] {
                let cut = file(&bytes[..bytes.len() - missing]);
                assert!(read(cut.path(), 10_000).is_err(), "{bytes:x?}");
            }
        }
        let tar = [&[b'a'; 257][..], b"ustar"].concat();
        let error = text(&gzip(&tar)).unwrap_err();
        assert!(error.to_string().contains("tar archive"), "{error}");
    }

    #[test]
    fn limit_holds_before_and_after_decompression() {
        for bomb in samples().into_iter().chain([gzip(&[b'a'; 1_001])]) {
            assert_eq!(text(&bomb).unwrap_err().kind(), ErrorKind::FileTooLarge);
        }
        // Its first bytes would give another error, if they were read.
        let huge = file(b"PK\x03\x04");
        huge.as_file().set_len(1_001).unwrap();
        assert_eq!(
            read(huge.path(), 1_000).unwrap_err().kind(),
            ErrorKind::FileTooLarge
        );
    }
}
