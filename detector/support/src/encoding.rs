//! Turns the bytes of a user's file into text. A file is in UTF-8, unless its byte order mark says UTF-16, in which
//! Windows saves the output of commands.

use std::io::Read;

use encoding_rs_io::DecodeReaderBytesBuilder;

/// The stream as UTF-8, without its byte order mark. Invalid UTF-8 stays as it is, so that a caller can refuse it.
pub(crate) fn utf8(bytes: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new()
        .utf8_passthru(true)
        .strip_bom(true)
        .build(bytes)
}

fn to_utf8(bytes: &[u8]) -> Vec<u8> {
    let mut text = Vec::new();
    let _slice_cannot_fail = utf8(bytes).read_to_end(&mut text);
    text
}

/// Returns the text of a file in which each character counts.
///
/// # Errors
/// A byte is invalid or zero. The error names its line.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let text = to_utf8(bytes);
    let valid = text.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let before = valid.split('\0').next().unwrap_or_default();
    let problem = match text.get(before.len()) {
        None => return Ok(before.to_owned()),
        Some(0) => "a byte of value zero".to_owned(),
        Some(byte) => format!("the byte 0x{byte:02X}"),
    };
    Err(format!(
        "line {} has {problem}; allowed: UTF-8, or UTF-16 with a byte order mark. Save the file again as UTF-8",
        before.split('\n').count()
    ))
}

/// Returns the text of a file, with a replacement character for each invalid byte.
#[must_use]
pub fn decode_any(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&to_utf8(bytes)).into_owned()
}

#[cfg(test)]
mod tests {
    use super::{decode, decode_any};

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn byte_order_mark_names_the_encoding() {
        for text in ["", "a", "port = 273\r\n", "# Zürich\n"] {
            let marked = format!("\u{feff}{text}");
            for bytes in [
                text.into(),
                utf16(&marked, u16::to_le_bytes),
                utf16(&marked, u16::to_be_bytes),
                marked.into_bytes(),
            ] {
                assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:x?}");
                assert_eq!(decode_any(&bytes), text, "{bytes:x?}");
            }
        }
    }

    #[test]
    fn error_names_the_allowed_encodings() {
        let text = "port = 273\r\n";
        let utf32 = |text: &str| text.chars().flat_map(|c| u32::from(c).to_le_bytes()).collect();
        for bytes in [
            utf16(text, u16::to_le_bytes),
            utf16(text, u16::to_be_bytes),
            utf32(&format!("\u{feff}{text}")),
            utf32(text),
            b"\n# Z\xfcrich\n".to_vec(),
        ] {
            let error = decode(&bytes).unwrap_err();
            let allowed = "allowed: UTF-8, or UTF-16 with a byte order mark";
            assert!(error.contains(allowed), "{bytes:x?}: {error}");
        }
    }

    #[test]
    fn error_names_line_of_invalid_byte() {
        for (bytes, expected) in [
            (&b"a\nb\n# Z\xfcrich\n"[..], "line 3 has the byte 0xFC"),
            (b"port = 273\n\0\0\0\0", "line 2 has a byte of value zero"),
            (b"\0\0\0\0", "line 1 has a byte of value zero"),
        ] {
            let error = decode(bytes).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
