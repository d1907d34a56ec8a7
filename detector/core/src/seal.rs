//! The format of a sealed datagram: a clear header that is authenticated, and the rest encrypted with
//! ChaCha20-Poly1305 (RFC 8439).
//!
//! ```text
//!  0  version u8 · kind u8 · zero u16          28  receiver's incarnation u64 (0: not known)
//!  4  sender u64                               36  counter u64 = nonce
//! 12  receiver u64                             44  ciphertext, then its tag of 16 bytes
//! 20  sender's incarnation u64
//! ```

use chacha20poly1305::aead::{AeadInOut, KeyInit};
use chacha20poly1305::{ChaCha20Poly1305, Key, Nonce};
use detector_common::packet::{VERSION, kind};

use crate::identity::MemberId;
use crate::keys::SealingKey;

/// Length of the clear header in bytes.
pub const HEADER: usize = 44;

/// Length of the tag in bytes.
pub const TAG: usize = 16;

/// Longest datagram in bytes. It fits into the smallest MTU of IPv6, less the headers of a tunnel.
pub const MAX_DATAGRAM: usize = 1_200;

/// Longest plaintext in bytes.
pub const MAX_PLAINTEXT: usize = MAX_DATAGRAM - HEADER - TAG;

/// The clear header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The member or steward that sealed the datagram.
    pub sender: MemberId,
    /// The member or steward for which it is sealed.
    pub receiver: MemberId,
    /// Incarnation of the sender: a random number that its process draws at the start.
    pub sender_incarnation: u64,
    /// Incarnation of the receiver for which it is sealed. 0: the sender does not know it.
    pub receiver_incarnation: u64,
    /// Counts the datagrams of this incarnation of the sender for this receiver. No value is used twice.
    pub counter: u64,
}

/// The reason why bytes are not a sealed datagram of this version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnsealError {
    /// The datagram is shorter than header and tag, or longer than [`MAX_DATAGRAM`].
    Length,
    /// It has another version or kind, or other bytes where zeros must be.
    Version,
}

impl Header {
    /// The bytes of the header at the start of the datagram.
    #[must_use]
    pub fn encode(&self) -> [u8; HEADER] {
        let mut bytes = [0; HEADER];
        let words = [
            self.sender.0,
            self.receiver.0,
            self.sender_incarnation,
            self.receiver_incarnation,
            self.counter,
        ];
        let (head, rest) = bytes.split_at_mut(4);
        head.copy_from_slice(&[VERSION, kind::SEALED, 0, 0]);
        for (field, word) in rest.chunks_exact_mut(8).zip(words) {
            field.copy_from_slice(&word.to_be_bytes());
        }
        bytes
    }

    /// Reads the header of a datagram. Also gives the ciphertext with the tag. Nothing is authenticated yet.
    ///
    /// # Errors
    /// The length, version or kind is wrong.
    pub fn decode(datagram: &[u8]) -> Result<(Self, &[u8]), UnsealError> {
        if datagram.len() > MAX_DATAGRAM || datagram.len() < HEADER + TAG {
            return Err(UnsealError::Length);
        }
        let (header, sealed) = datagram
            .split_first_chunk::<HEADER>()
            .ok_or(UnsealError::Length)?;
        let (head, words) = header.split_at(4);
        if head != [VERSION, kind::SEALED, 0, 0] {
            return Err(UnsealError::Version);
        }
        let (words, _) = words.as_chunks::<8>();
        let [sender, receiver, from, to, counter] = words else {
            return Err(UnsealError::Length);
        };
        let header = Self {
            sender: MemberId(u64::from_be_bytes(*sender)),
            receiver: MemberId(u64::from_be_bytes(*receiver)),
            sender_incarnation: u64::from_be_bytes(*from),
            receiver_incarnation: u64::from_be_bytes(*to),
            counter: u64::from_be_bytes(*counter),
        };
        Ok((header, sealed))
    }
}

/// Seals `plaintext` under this header. `None`: it is longer than [`MAX_PLAINTEXT`].
#[must_use]
pub fn seal(key: &SealingKey, header: &Header, plaintext: &[u8]) -> Option<Vec<u8>> {
    if plaintext.len() > MAX_PLAINTEXT {
        return None;
    }
    let head = header.encode();
    let mut datagram = Vec::with_capacity(HEADER + plaintext.len() + TAG);
    datagram.extend(head);
    datagram.extend(plaintext);
    let body = datagram.get_mut(HEADER..)?;
    let tag = cipher(key)
        .encrypt_inout_detached(&nonce(header.counter), &head, body.into())
        .ok()?;
    datagram.extend(tag);
    Some(datagram)
}

/// Opens the ciphertext that follows the header. `None`: the owner of `key` did not seal it under this
/// header.
#[must_use]
pub fn open(key: &SealingKey, header: &Header, sealed: &[u8]) -> Option<Vec<u8>> {
    let (body, tag) = sealed.split_last_chunk::<TAG>()?;
    let mut plaintext = body.to_vec();
    cipher(key)
        .decrypt_inout_detached(
            &nonce(header.counter),
            &header.encode(),
            plaintext.as_mut_slice().into(),
            &(*tag).into(),
        )
        .ok()?;
    Some(plaintext)
}

fn cipher(key: &SealingKey) -> ChaCha20Poly1305 {
    ChaCha20Poly1305::new(&Key::from(key.0))
}

fn nonce(counter: u64) -> Nonce {
    let mut nonce = [0; 12];
    let (_, low) = nonce.split_at_mut(4);
    low.copy_from_slice(&counter.to_be_bytes());
    nonce.into()
}

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "a test may panic")]
mod tests {
    use super::{HEADER, Header, MAX_DATAGRAM, MAX_PLAINTEXT, TAG, UnsealError, open, seal};
    use crate::identity::MemberId;
    use crate::keys::SealingKey;

    const KEY: SealingKey = SealingKey([7; 32]);

    fn header() -> Header {
        Header {
            sender: MemberId(1),
            receiver: MemberId(2),
            sender_incarnation: 3,
            receiver_incarnation: 4,
            counter: 5,
        }
    }

    #[test]
    fn sealed_message_can_be_opened() {
        let datagram = seal(&KEY, &header(), b"words").unwrap();
        assert_eq!(datagram.len(), HEADER + 5 + TAG);
        let (read, sealed) = Header::decode(&datagram).unwrap();
        assert_eq!(read, header());
        assert_eq!(open(&KEY, &read, sealed).unwrap(), b"words");
    }

    #[test]
    fn open_refuses_each_changed_byte() {
        let datagram = seal(&KEY, &header(), b"words").unwrap();
        for at in 0..datagram.len() {
            let mut forged = datagram.clone();
            forged[at] ^= 1;
            let opened = Header::decode(&forged)
                .ok()
                .and_then(|(header, sealed)| open(&KEY, &header, sealed));
            assert_eq!(opened, None, "byte {at}");
        }
        let (read, sealed) = Header::decode(&datagram).unwrap();
        assert_eq!(open(&SealingKey([8; 32]), &read, sealed), None);
    }

    #[test]
    fn header_refuses_wrong_lengths() {
        let datagram = seal(&KEY, &header(), &[]).unwrap();
        for end in 0..datagram.len() {
            assert_eq!(Header::decode(&datagram[..end]), Err(UnsealError::Length));
        }
        assert!(Header::decode(&datagram).is_ok());
        let longest = seal(&KEY, &header(), &[0; MAX_PLAINTEXT]).unwrap();
        assert_eq!(longest.len(), MAX_DATAGRAM);
        assert!(Header::decode(&longest).is_ok());
        assert_eq!(seal(&KEY, &header(), &[0; MAX_PLAINTEXT + 1]), None);
        assert_eq!(Header::decode(&[3; MAX_DATAGRAM + 1]), Err(UnsealError::Length));
    }

    #[test]
    fn header_refuses_other_versions_and_kinds() {
        let datagram = seal(&KEY, &header(), b"words").unwrap();
        for at in 0..4 {
            let mut other = datagram.clone();
            other[at] ^= 0x10;
            assert_eq!(Header::decode(&other), Err(UnsealError::Version));
        }
    }
}
