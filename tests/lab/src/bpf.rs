//! Small kernel programs for tests, and commands of bpf(2) that aya does not offer.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use aya::maps::MapInfo;
use aya::util::KernelVersion;
use zerocopy::{Immutable, IntoBytes};

const MAP_CREATE: libc::c_long = 0;
const MAP_UPDATE: libc::c_long = 2;
const NEXT_KEY: libc::c_long = 4;
const PROG_LOAD: libc::c_long = 5;
const OBJ_PIN: libc::c_long = 6;
const OBJ_GET: libc::c_long = 7;
const GET_INFO: libc::c_long = 15;
const LINK_CREATE: libc::c_long = 28;
const LINK_DETACH: libc::c_long = 34;

/// The hook for which a program is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    /// TC: the program returns `TC_ACT_…`.
    Tc,
    /// XDP: the program returns `XDP_…`.
    Xdp,
}

/// The part of `union bpf_attr` for BPF_PROG_LOAD that is needed here.
#[derive(IntoBytes, Immutable)]
#[repr(C)]
struct Load {
    kind: u32,
    instructions: u32,
    code: u64,
    license: u64,
    log: [u32; 4],
    kernel_and_flags: [u32; 2],
    name: [u8; 16],
    interface: u32,
    attach_type: u32,
}

/// The same for BPF_OBJ_PIN and BPF_OBJ_GET.
#[derive(IntoBytes, Immutable)]
#[repr(C)]
struct Object {
    path: u64,
    fd: u32,
    flags: u32,
}

/// The same for BPF_LINK_CREATE.
#[derive(IntoBytes, Immutable)]
#[repr(C)]
struct Link {
    program: u32,
    interface: u32,
    attach_type: u32,
    flags: u32,
}

/// The same for BPF_MAP_GET_NEXT_KEY.
#[derive(IntoBytes, Immutable)]
#[repr(C)]
struct Keys {
    map: u64,
    key: u64,
    next: u64,
}

/// The same for BPF_MAP_UPDATE_ELEM.
#[derive(IntoBytes, Immutable)]
#[repr(C)]
struct Update {
    map: u64,
    key: u64,
    value: u64,
}

/// `BPF_TCX_INGRESS`.
pub(crate) const ATTACH_INGRESS: u32 = 46;
/// `BPF_TCX_EGRESS`.
pub(crate) const ATTACH_EGRESS: u32 = 47;
/// `BPF_XDP`.
const ATTACH_XDP: u32 = 37;
/// `XDP_FLAGS_SKB_MODE`.
const GENERIC: u32 = 2;

/// Loads a program that only returns `action`, and pins it. Its name has at most 15 letters.
pub fn pin_returning(hook: Hook, name: &str, action: i32, pin: &Path) -> Result<()> {
    pin_program(hook, name, &[set(0, action), EXIT], pin)
}

/// Loads a program that marks each packet, gives it another queue, and passes it on.
pub fn pin_marking(name: &str, pin: &Path) -> Result<()> {
    // r2 = 7; skb->mark = r2; skb->queue_mapping = r2; r0 = TC_ACT_UNSPEC
    let store = |at: u64| 0x63 | 0x21 << 8 | at << 16;
    let code = [set(2, 7), store(MARK_AT), store(QUEUE_AT), set(0, -1), EXIT];
    pin_program(Hook::Tc, name, &code, pin)
}

/// Loads a program that drops each packet which has a mark or a queue.
pub fn pin_dropping_marked(name: &str, pin: &Path) -> Result<()> {
    // r2 = skb->mark; r3 = skb->queue_mapping; r2 |= r3; r0 = TC_ACT_OK; if r2 == 0 goto exit; r0 =
    // TC_ACT_SHOT
    let load = |register: u64, at: u64| 0x61 | (0x10 | register) << 8 | at << 16;
    let code = [
        load(2, MARK_AT),
        load(3, QUEUE_AT),
        0x4f | 0x32 << 8,
        set(0, 0),
        0x15 | 0x02 << 8 | 1 << 16,
        set(0, 2),
        EXIT,
    ];
    pin_program(Hook::Tc, name, &code, pin)
}

/// Loads a program that writes to the first byte of each packet, if there is one, and passes it on.
pub fn pin_writing(name: &str, pin: &Path) -> Result<()> {
    // r2 = skb->data; r3 = skb->data_end; r4 = r2; r4 += 1; if r4 > r3 goto end; *(u8 *)r2 = 0; end: r0 =
    // TC_ACT_UNSPEC
    let load = |register: u64, at: u64| 0x61 | (0x10 | register) << 8 | at << 16;
    let code = [
        load(2, DATA_AT),
        load(3, DATA_END_AT),
        0xbf | 0x24 << 8,
        0x07 | 0x04 << 8 | 1 << 32,
        0x2d | 0x34 << 8 | 1 << 16,
        0x72 | 0x02 << 8,
        set(0, -1),
        EXIT,
    ];
    pin_program(Hook::Tc, name, &code, pin)
}

/// What [`LinkRules`] does with the IPv4 packets from one interface to another.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub(crate) struct LinkRule {
    /// So many of [`Self::ALL`] packets are dropped, at random.
    pub(crate) lost: u32,
    /// Index of the interface that sends all packets instead, or 0.
    pub(crate) redirect: u32,
}

impl LinkRule {
    /// The value of `lost` that drops each packet.
    pub(crate) const ALL: u32 = 1 << 16;
}

/// A TC program for the ports of a bridge, and its map of rules.
#[derive(Debug)]
pub(crate) struct LinkRules {
    map: OwnedFd,
    program: OwnedFd,
}

impl LinkRules {
    /// Loads the program, with room for so many rules.
    pub(crate) fn load(rules: u32) -> Result<Self> {
        // BPF_MAP_TYPE_HASH, the lengths of key and value, and the number of entries
        let map = descriptor(bpf(MAP_CREATE, &[1, 8, 8, rules])).context("creating the map of link rules")?;
        let ipv4 = 0x0800_u16.to_be().into();
        let code = [
            instruction(0x61, 2, 1, 16, 0),              // r2 = skb->protocol
            instruction(0x55, 2, 0, 21, ipv4),           // if r2 != IPv4 goto pass
            instruction(0x61, 2, 1, 36, 0),              // r2 = skb->ingress_ifindex
            instruction(0x63, 10, 2, -8, 0),             // key[0] = r2
            instruction(0x61, 2, 1, 40, 0),              // r2 = skb->ifindex
            instruction(0x63, 10, 2, -4, 0),             // key[1] = r2
            instruction(0x18, 1, 1, 0, map.as_raw_fd()), // r1 = map
            0,                                           // its upper half
            instruction(0xbf, 2, 10, 0, 0),              // r2 = r10
            instruction(0x07, 2, 0, 0, -8),              // r2 = &key
            instruction(0x85, 0, 0, 0, 1),               // r0 = bpf_map_lookup_elem(r1, r2)
            instruction(0x15, 0, 0, 11, 0),              // if r0 == NULL goto pass
            instruction(0x61, 6, 0, 0, 0),               // r6 = r0->lost
            instruction(0x61, 1, 0, 4, 0),               // r1 = r0->redirect
            instruction(0x15, 1, 0, 3, 0),               // if r1 == 0 goto lose
            set(2, 0),                                   // r2 = no flags
            instruction(0x85, 0, 0, 0, 23),              // r0 = bpf_redirect(r1, r2)
            EXIT,                                        // return r0
            instruction(0x85, 0, 0, 0, 7),               // lose: r0 = bpf_get_prandom_u32()
            instruction(0x57, 0, 0, 0, 0xffff),          // r0 %= LinkRule::ALL
            instruction(0x3d, 0, 6, 2, 0),               // if r0 >= r6 goto pass
            set(0, 2),                                   // r0 = TC_ACT_SHOT
            EXIT,                                        // return r0
            set(0, -1),                                  // pass: r0 = TC_ACT_UNSPEC
            EXIT,                                        // return r0
        ];
        let program = load_program(Hook::Tc, "link_rules", &code)?;
        Ok(Self { map, program })
    }

    /// Attaches the program to the egress of an interface in the calling thread's network, until the link is dropped.
    pub(crate) fn attach(&self, interface: u32) -> Result<OwnedFd> {
        attach_last(&self.program, interface, ATTACH_EGRESS)
    }

    /// Sets the rule for the packets from the first interface to the second.
    pub(crate) fn set(&self, interfaces: [u32; 2], rule: LinkRule) -> Result<()> {
        let update = Update {
            map: u64::try_from(self.map.as_raw_fd())?,
            key: address(&interfaces),
            value: address(&rule),
        };
        bpf(MAP_UPDATE, &update).context("setting a link rule")?;
        Ok(())
    }
}

/// Loads a TC program that drops the IPv4 packets of this protocol to this port, and passes all others on.
pub(crate) fn load_port_filter(protocol: u8, port: u16) -> Result<OwnedFd> {
    let (ipv4, port) = (0x0800_u16.to_be().into(), port.to_be().into());
    let code = [
        instruction(0x61, 2, 1, 16, 0),              // r2 = skb->protocol
        instruction(0x55, 2, 0, 16, ipv4),           // if r2 != IPv4 goto pass
        instruction(0x61, 2, 1, 76, 0),              // r2 = skb->data
        instruction(0x61, 3, 1, 80, 0),              // r3 = skb->data_end
        instruction(0xbf, 4, 2, 0, 0),               // r4 = r2
        instruction(0x07, 4, 0, 0, 38),              // r4 = the end of the destination port
        instruction(0x2d, 4, 3, 11, 0),              // if r4 > r3 goto pass
        instruction(0x71, 4, 2, 14, 0),              // r4 = version and length of the header
        instruction(0x55, 4, 0, 9, 0x45),            // if it has options goto pass
        instruction(0x69, 4, 2, 20, 0),              // r4 = flags and offset of the fragment
        instruction(0xdc, 4, 0, 0, 16),              // in the CPU's byte order
        instruction(0x45, 4, 0, 6, 0x1fff),          // if it is a later fragment goto pass
        instruction(0x71, 4, 2, 23, 0),              // r4 = protocol
        instruction(0x55, 4, 0, 4, protocol.into()), // if r4 != protocol goto pass
        instruction(0x69, 4, 2, 36, 0),              // r4 = destination port
        instruction(0x55, 4, 0, 2, port),            // if r4 != port goto pass
        set(0, 2),                                   // r0 = TC_ACT_SHOT
        EXIT,                                        // return r0
        set(0, -1),                                  // pass: r0 = TC_ACT_UNSPEC
        EXIT,                                        // return r0
    ];
    load_program(Hook::Tc, "host_firewall", &code)
}

/// Checks that the kernel has tcx.
pub fn require_tcx() -> Result<()> {
    let version = KernelVersion::current()?;
    ensure!(
        version >= KernelVersion::new(6, 6, 0),
        "tcx needs Linux 6.6, and this is {version}"
    );
    Ok(())
}

/// Attaches a program by tcx behind all others, to an interface in the calling thread's network, until the link is dropped.
pub(crate) fn attach_last(program: &OwnedFd, interface: u32, attach_type: u32) -> Result<OwnedFd> {
    let link = Link {
        program: u32::try_from(program.as_raw_fd())?,
        interface,
        attach_type,
        flags: 0,
    };
    descriptor(bpf(LINK_CREATE, &link)).context("attaching by tcx, which needs Linux 6.6")
}

/// The part of `struct bpf_prog_info` up to the instructions, as the verifier has changed them.
#[derive(Default)]
#[repr(C)]
struct ProgramInfo {
    kind_and_id: [u32; 2],
    tag: u64,
    lengths: [u32; 2],
    machine_code: u64,
    instructions: u64,
}

/// The part of `union bpf_attr` for BPF_OBJ_GET_INFO_BY_FD.
#[repr(C)]
struct Question {
    program: i32,
    length: u32,
    info: u64,
}

/// Whether the kernel copies shared packets before this TC program sees them. It does so if the program may
/// write to packets directly (`bpf_unclone_prologue` in its net/core/filter.c).
pub fn copies_packets(pin: &Path) -> Result<bool> {
    let program = open(pin)?;
    let mut first = [0_u64; 2];
    let mut info = ProgramInfo {
        lengths: [0, u32::try_from(size_of_val(&first))?],
        instructions: std::ptr::from_mut(&mut first).expose_provenance() as u64,
        ..ProgramInfo::default()
    };
    let mut question = Question {
        program: program.as_raw_fd(),
        length: u32::try_from(size_of_val(&info))?,
        info: std::ptr::from_mut(&mut info).expose_provenance() as u64,
    };
    // SAFETY: the kernel writes at most the given lengths to the question, the information and the
    // instructions. All three live until the call ends.
    let result = unsafe {
        let length = size_of_val(&question);
        libc::syscall(libc::SYS_bpf, GET_INFO, &raw mut question, length)
    };
    ensure!(result == 0, "{}: {}", pin.display(), io::Error::last_os_error());
    // r6 = skb->cloned; w6 &= its bit
    let [load, mask] = first.map(|instruction| instruction & 0xffff);
    Ok((load, mask) == (0x1671, 0x0654))
}

/// Offsets in `struct __sk_buff`.
const DATA_AT: u64 = 76;
const DATA_END_AT: u64 = 80;
const MARK_AT: u64 = 8;
const QUEUE_AT: u64 = 12;

const EXIT: u64 = 0x95;

/// An instruction with its two registers (RFC 9669).
const fn instruction(opcode: u64, destination: u64, source: u64, offset: i16, value: i32) -> u64 {
    let (offset, value) = (offset.cast_unsigned() as u64, value.cast_unsigned() as u64);
    opcode | destination << 8 | source << 12 | offset << 16 | value << 32
}

/// The instruction that sets a register.
const fn set(register: u64, value: i32) -> u64 {
    instruction(0xb7, register, 0, 0, value)
}

fn load_program(hook: Hook, name: &str, code: &[u64]) -> Result<OwnedFd> {
    let license = c"GPL";
    let mut named = [0; 16];
    for (slot, byte) in named.iter_mut().take(15).zip(name.bytes()) {
        *slot = byte;
    }
    let (kind, attach_type) = match hook {
        Hook::Tc => (3, 0),
        Hook::Xdp => (6, ATTACH_XDP),
    };
    let load = Load {
        kind,
        instructions: u32::try_from(code.len())?,
        code: address(code),
        license: address(license.to_bytes_with_nul()),
        log: [0; 4],
        kernel_and_flags: [0; 2],
        name: named,
        interface: 0,
        attach_type,
    };
    descriptor(bpf(PROG_LOAD, &load)).with_context(|| format!("loading {name}"))
}

fn pin_program(hook: Hook, name: &str, code: &[u64], pin: &Path) -> Result<()> {
    let program = load_program(hook, name, code)?;
    let path = path_of(pin)?;
    let object = Object {
        path: address(path.as_bytes_with_nul()),
        fd: u32::try_from(program.as_raw_fd())?,
        flags: 0,
    };
    bpf(OBJ_PIN, &object).with_context(|| format!("pinning {}", pin.display()))?;
    Ok(())
}

/// Attaches a pinned XDP program in generic mode, to an interface in the calling thread's network. The
/// program is detached when the link is dropped.
pub fn attach_xdp(pin: &Path, interface: u32) -> Result<OwnedFd> {
    let program = open(pin)?;
    let link = Link {
        program: u32::try_from(program.as_raw_fd())?,
        interface,
        attach_type: ATTACH_XDP,
        flags: GENERIC,
    };
    descriptor(bpf(LINK_CREATE, &link)).with_context(|| format!("attaching {}", pin.display()))
}

/// Detaches a pinned link, as each process with the right can. The pin stays.
pub fn detach_link(pin: &Path) -> Result<()> {
    let link = open(pin)?;
    let fd = u32::try_from(link.as_raw_fd())?;
    bpf(LINK_DETACH, &fd).with_context(|| format!("detaching {}", pin.display()))?;
    Ok(())
}

/// Counts the entries of a pinned hash map.
pub fn count_entries(pin: &Path) -> Result<usize> {
    let info = MapInfo::from_pin(pin).with_context(|| format!("reading {}", pin.display()))?;
    let map = open(pin)?;
    let length = usize::try_from(info.key_size())?;
    let (mut key, mut next) = (Vec::new(), vec![0_u8; length]);
    let mut count = 0;
    // If an entry is removed meanwhile, the kernel starts again from the first one. So the loop needs a limit.
    while count < usize::try_from(info.max_entries())? {
        let question = Keys {
            map: u64::try_from(map.as_raw_fd())?,
            key: if key.is_empty() {
                0
            } else {
                address(key.as_slice())
            },
            next: next.as_mut_ptr().expose_provenance() as u64,
        };
        match bpf(NEXT_KEY, &question) {
            Ok(_) => count += 1,
            Err(error) if error.kind() == io::ErrorKind::NotFound => break,
            Err(error) => return Err(error).with_context(|| format!("reading {}", pin.display())),
        }
        key.clone_from(&next);
    }
    Ok(count)
}

fn open(pin: &Path) -> Result<OwnedFd> {
    let path = path_of(pin)?;
    let object = Object {
        path: address(path.as_bytes_with_nul()),
        fd: 0,
        flags: 0,
    };
    descriptor(bpf(OBJ_GET, &object)).with_context(|| format!("opening {}", pin.display()))
}

fn path_of(path: &Path) -> Result<CString> {
    Ok(CString::new(path.as_os_str().as_bytes())?)
}

fn address<T: ?Sized>(value: &T) -> u64 {
    std::ptr::from_ref(value).cast::<u8>().expose_provenance() as u64
}

fn bpf<T: IntoBytes + Immutable>(command: libc::c_long, attributes: &T) -> io::Result<libc::c_long> {
    let bytes = attributes.as_bytes();
    // SAFETY: the kernel reads `bytes` and the memory at the addresses in it. Callers keep this memory until
    // the call ends. Only NEXT_KEY writes: a key to `next`, which is as long as a key and belongs to the caller.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, bytes.as_ptr(), bytes.len()) };
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(result)
    }
}

fn descriptor(result: io::Result<libc::c_long>) -> Result<OwnedFd> {
    let fd = i32::try_from(result?)?;
    // SAFETY: the kernel has just made this descriptor for us.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}
