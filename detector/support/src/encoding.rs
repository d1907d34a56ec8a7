//! Text of files that people write. Programs on Windows save some of them in another encoding than UTF-8. The
//! error then names this encoding, as such a file looks right in an editor.

use std::borrow::Cow;

/// Byte order marks, and the first bytes of an ASCII text without such a mark. A longer pattern comes first.
/// `None` stands for any byte but zero.
const FIRST_BYTES: [(&[Option<u8>], &str); 8] = [
    (&[Some(0xff), Some(0xfe), Some(0), Some(0)], "UTF-32"),
    (&[Some(0), Some(0), Some(0xfe), Some(0xff)], "UTF-32"),
    (&[None, Some(0), Some(0), Some(0)], "UTF-32LE"),
    (&[Some(0), Some(0), Some(0), None], "UTF-32BE"),
    (&[Some(0xff), Some(0xfe)], "UTF-16"),
    (&[Some(0xfe), Some(0xff)], "UTF-16"),
    (&[None, Some(0)], "UTF-16LE"),
    (&[Some(0), None], "UTF-16BE"),
];

/// Returns the text of a file.
///
/// # Errors
/// The bytes are not UTF-8, or one of them is zero. The error names the encoding or the line, and the cure.
pub fn decode(bytes: &[u8]) -> Result<&str, String> {
    let starts_with = |pattern: &[Option<u8>]| {
        let is_like = |(byte, expected): (&u8, &Option<u8>)| expected.map_or(*byte != 0, |it| it == *byte);
        bytes.len() >= pattern.len() && bytes.iter().zip(pattern).all(is_like)
    };
    if let Some((_, encoding)) = FIRST_BYTES.iter().find(|(pattern, _)| starts_with(pattern)) {
        return Err(format!(
            "the file is in {encoding}; allowed: UTF-8. Save it again as UTF-8, or convert it with `iconv -f {encoding} -t UTF-8`"
        ));
    }
    let line = |position| {
        let before = bytes.get(..position).unwrap_or_default();
        1 + before.iter().filter(|byte| **byte == b'\n').count()
    };
    if let Some(position) = bytes.iter().position(|byte| *byte == 0) {
        return Err(format!(
            "line {} has a byte of value zero, so this is no text, or the file is damaged; allowed: UTF-8. Write it again",
            line(position)
        ));
    }
    std::str::from_utf8(bytes).map_err(|error| {
        let position = error.valid_up_to();
        let byte = bytes.get(position).copied().unwrap_or_default();
        format!(
            "line {} has the byte 0x{byte:02X}, which is not UTF-8; allowed: UTF-8. The file may be in Windows-1252 or Latin-1. \
             Save it again as UTF-8, or convert it with `iconv -f WINDOWS-1252 -t UTF-8`",
            line(position)
        )
    })
}

/// Returns the text of a saved output, also from UTF-16: Windows saves the output of commands in it. Other bytes are
/// replaced if they are not UTF-8.
#[must_use]
pub fn decode_any(bytes: &[u8]) -> Cow<'_, str> {
    let units = |from: fn([u8; 2]) -> u16| {
        let pairs = bytes.chunks_exact(2).filter_map(|pair| pair.try_into().ok());
        pairs.map(from).collect::<Vec<_>>()
    };
    let text = match bytes {
        [0xff, 0xfe, ..] => Cow::Owned(String::from_utf16_lossy(&units(u16::from_le_bytes))),
        [0xfe, 0xff, ..] => Cow::Owned(String::from_utf16_lossy(&units(u16::from_be_bytes))),
        [first, 0, second, 0, ..] if *first != 0 && *second != 0 => {
            Cow::Owned(String::from_utf16_lossy(&units(u16::from_le_bytes)))
        }
        [0, first, 0, second, ..] if *first != 0 && *second != 0 => {
            Cow::Owned(String::from_utf16_lossy(&units(u16::from_be_bytes)))
        }
        _ => String::from_utf8_lossy(bytes),
    };
    match text.strip_prefix('\u{feff}') {
        Some(rest) => Cow::Owned(rest.to_owned()),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::decode;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn utf8_is_returned_as_it_is() {
        for text in ["", "a", "port = 273\r\n", "\u{feff}# Zürich\n"] {
            assert_eq!(decode(text.as_bytes()), Ok(text));
        }
    }

    #[test]
    fn error_names_encoding_and_cure() {
        let text = "port = 273\r\n";
        let marked = format!("\u{feff}{text}");
        let utf32 = |text: &str| text.chars().flat_map(|c| u32::from(c).to_le_bytes()).collect();
        for (bytes, encoding) in [
            (utf16(&marked, u16::to_le_bytes), "UTF-16"),
            (utf16(&marked, u16::to_be_bytes), "UTF-16"),
            (utf16(text, u16::to_le_bytes), "UTF-16LE"),
            (utf16(text, u16::to_be_bytes), "UTF-16BE"),
            (utf32(&marked), "UTF-32"),
            (utf32(text), "UTF-32LE"),
            (b"\n# Z\xfcrich\n".to_vec(), "WINDOWS-1252"),
        ] {
            let error = decode(&bytes).unwrap_err();
            let cure = format!("iconv -f {encoding} -t UTF-8");
            assert!(error.contains(&cure), "{bytes:x?}: {error}");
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
