//! Finds the offset of a member in a structure of the running kernel. The kernel provides its own type information
//! (BTF, see its Documentation/bpf/btf.rst). This code is pure. It reads the file in one pass and copies nothing.

/// The file with the type information of the running kernel.
pub const KERNEL: &str = "/sys/kernel/btf/vmlinux";

const MAGIC: u16 = 0xeb9f;
const STRUCT: u32 = 4;
const UNION: u32 = 5;
/// Members without a name hold members of their own. They may be nested this deep.
const MAX_DEPTH: u32 = 8;

/// Length of a type after its first twelve bytes. It depends on the kind and on `count`. `None`: the kind is not known.
fn rest_length(kind: u32, count: usize) -> Option<usize> {
    Some(match kind {
        // Pointers, forward declarations, names, modifiers, functions, floats.
        2 | 7..=12 | 16 | 18 => 0,
        // Integers, variables, tags of declarations.
        1 | 14 | 17 => 4,
        // Arrays.
        3 => 12,
        // Enumerations and functions' parameters.
        6 | 13 => count * 8,
        // Structures, unions, sections, enumerations of 64 bits.
        STRUCT | UNION | 15 | 19 => count * 12,
        _ => return None,
    })
}

/// One structure or union.
#[derive(Clone, Copy)]
struct Type<'a> {
    name: u32,
    /// Whether offsets use only the lower 24 bits. The upper bits then hold the sizes of bit fields.
    has_bit_fields: bool,
    members: &'a [u8],
}

/// All types of a kernel.
pub struct Btf<'a> {
    types: Vec<Option<Type<'a>>>,
    strings: &'a [u8],
}

/// Reads the number at `offset`.
fn read_u32(bytes: &[u8], offset: usize) -> Option<u32> {
    let bytes = bytes.get(offset..)?.first_chunk()?;
    Some(u32::from_ne_bytes(*bytes))
}

fn read_size(bytes: &[u8], offset: usize) -> Option<usize> {
    usize::try_from(read_u32(bytes, offset)?).ok()
}

impl<'a> Btf<'a> {
    /// Reads the content of [`KERNEL`]. `None`: this is no valid type information.
    #[must_use]
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        if u16::from_ne_bytes(*bytes.first_chunk()?) != MAGIC {
            return None;
        }
        let body = bytes.get(read_size(bytes, 4)?..)?;
        let section = |offset| {
            let (begin, length) = (read_size(bytes, offset)?, read_size(bytes, offset + 4)?);
            body.get(begin..begin.checked_add(length)?)
        };
        let (mut rest, strings) = (section(8)?, section(16)?);
        // The first type is `void`, which is not in the file.
        let mut types = vec![None];
        while !rest.is_empty() {
            let info = read_u32(rest, 4)?;
            let kind = info >> 24 & 0x1f;
            let end = 12 + rest_length(kind, usize::try_from(info & 0xffff).ok()?)?;
            let members = rest.get(12..end)?;
            types.push(matches!(kind, STRUCT | UNION).then_some(Type {
                name: read_u32(rest, 0)?,
                has_bit_fields: info >> 31 != 0,
                members,
            }));
            rest = rest.get(end..)?;
        }
        Some(Self { types, strings })
    }

    fn is_named(&self, name: u32, wanted: &str) -> bool {
        let at = usize::try_from(name).unwrap_or(usize::MAX);
        let name = self.strings.get(at..).unwrap_or_default();
        name.strip_prefix(wanted.as_bytes())
            .is_some_and(|rest| rest.first() == Some(&0))
    }

    /// Offset of a member in a structure, in bytes. `None`: there is no such member, or it is a bit field.
    #[must_use]
    pub fn offset_of(&self, structure: &str, member: &str) -> Option<u32> {
        let mut types = self.types.iter().flatten();
        let found = types.find(|kind| self.is_named(kind.name, structure) && !kind.members.is_empty())?;
        let bits = self.find(found, member, MAX_DEPTH)?;
        bits.is_multiple_of(8).then_some(bits / 8)
    }

    fn find(&self, within: &Type<'a>, wanted: &str, depth: u32) -> Option<u32> {
        within.members.chunks_exact(12).find_map(|member| {
            let (name, kind, offset) = (read_u32(member, 0)?, read_size(member, 4)?, read_u32(member, 8)?);
            let offset = if within.has_bit_fields {
                offset & 0x00ff_ffff
            } else {
                offset
            };
            if name != 0 {
                return self.is_named(name, wanted).then_some(offset);
            }
            let inner = self.types.get(kind)?.as_ref().filter(|_| depth > 0)?;
            offset.checked_add(self.find(inner, wanted, depth - 1)?)
        })
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::indexing_slicing, reason = "a test may panic")]
    use super::{Btf, KERNEL, MAGIC};

    /// The structure `struct outer { int first; union { struct { int a; int b; }; long c; }; }`, without its
    /// integer types.
    fn small() -> Vec<u8> {
        let strings = b"\0outer\0first\0a\0b\0c\0";
        let name = |text: &str| {
            let text = format!("\0{text}\0");
            let at = strings
                .windows(text.len())
                .position(|window| window == text.as_bytes());
            u32::try_from(at.unwrap()).unwrap() + 1
        };
        let structure = |kind: u32, label: u32, members: &[[u32; 3]]| {
            let count = u32::try_from(members.len()).unwrap();
            let head = [label, kind << 24 | count, 0];
            [&head[..], &members.concat()].concat()
        };
        let types = [
            structure(4, 0, &[[name("a"), 0, 0], [name("b"), 0, 32]]),
            structure(5, 0, &[[0, 1, 0], [name("c"), 0, 0]]),
            structure(4, name("outer"), &[[name("first"), 0, 0], [0, 2, 64]]),
        ];
        let types: Vec<u8> = types
            .concat()
            .iter()
            .flat_map(|word| word.to_ne_bytes())
            .collect();
        let length = u32::try_from(types.len()).unwrap();
        let header = [24, 0, length, length, u32::try_from(strings.len()).unwrap()];
        let mut bytes = MAGIC.to_ne_bytes().to_vec();
        bytes.extend([1, 0]);
        bytes.extend(header.iter().flat_map(|word| word.to_ne_bytes()));
        [bytes, types, strings.to_vec()].concat()
    }

    #[test]
    fn members_of_members_without_a_name_are_found() {
        let bytes = small();
        let btf = Btf::parse(&bytes).unwrap();
        let offsets = ["first", "a", "b", "c", "d"].map(|member| btf.offset_of("outer", member));
        assert_eq!(offsets, [Some(0), Some(8), Some(12), Some(8), None]);
        assert_eq!(btf.offset_of("inner", "a"), None);
        assert_eq!(btf.offset_of("oute", "a"), None);
    }

    #[test]
    fn damaged_type_information_causes_no_panic() {
        let bytes = small();
        for length in 0..bytes.len() {
            assert!(Btf::parse(&bytes[..length]).is_none());
        }
        for place in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[place] ^= 0xff;
            let _ = Btf::parse(&changed).and_then(|btf| btf.offset_of("outer", "b"));
        }
    }

    #[test]
    fn running_kernel_has_the_expected_socket_offsets() {
        let Ok(bytes) = std::fs::read(KERNEL) else {
            return detector_test_support::skip::skipped("BTF", &format!("{KERNEL} cannot be read")).unwrap();
        };
        let btf = Btf::parse(&bytes).unwrap();
        assert_eq!(btf.offset_of("sock_common", "skc_daddr"), Some(0));
        assert!(btf.offset_of("sock", "sk_err") > btf.offset_of("sock", "__sk_common"));
    }
}
