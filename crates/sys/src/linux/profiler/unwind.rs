//! Stack unwinding for CPU profiles: turns a copy of a stack into a call stack.
//!
//! It uses the `.eh_frame` sections of the binary and its libraries, so no frame pointers or debug
//! information are needed. It reads only the copy: a bad unwind table truncates the call stack.

use framehop::{CacheNative, ExplicitModuleSectionInfo, Module, UnwindRegsNative, UnwinderNative};
use object::{Object, ObjectSection, ObjectSegment, ReadCache};

const MAX_FRAMES: usize = 128;
/// A leaf function may keep saved registers this far below the stack pointer.
const RED_ZONE_BYTES: u64 = 128;

/// The registers of an interrupted thread that unwinding needs.
#[derive(Clone, Copy)]
pub struct Registers {
    pc: u64,
    unwind: UnwindRegsNative,
}

impl Registers {
    /// Reads them from a signal context.
    #[cfg(target_arch = "x86_64")]
    pub fn of(context: &libc::ucontext_t) -> Self {
        let [pc, sp, bp] = [libc::REG_RIP, libc::REG_RSP, libc::REG_RBP]
            .map(|index| context.uc_mcontext.gregs[index as usize].cast_unsigned());
        Self { pc, unwind: UnwindRegsNative::new(pc, sp, bp) }
    }

    /// Reads them from a signal context.
    #[cfg(target_arch = "aarch64")]
    pub fn of(context: &libc::ucontext_t) -> Self {
        let machine = &context.uc_mcontext;
        Self {
            pc: machine.pc,
            unwind: UnwindRegsNative::new(machine.regs[30], machine.sp, machine.regs[29]),
        }
    }

    /// The address at which the copy of the stack begins.
    pub fn stack_start(&self) -> u64 {
        self.unwind.sp().saturating_sub(RED_ZONE_BYTES)
    }
}

/// The unwind tables of the process.
pub struct StackUnwinder {
    unwinder: UnwinderNative<Vec<u8>>,
    cache: CacheNative,
}

impl StackUnwinder {
    /// Loads the tables of all mapped ELF files that are readable.
    pub fn for_this_process() -> Self {
        let mut unwinder = UnwinderNative::new();
        let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
        maps.lines().filter_map(load_module).for_each(|module| unwinder.add_module(module));
        Self { unwinder, cache: CacheNative::new() }
    }

    /// Returns an instruction address for each frame, innermost first.
    pub fn unwind(&mut self, registers: Registers, stack: &[u8]) -> Vec<u64> {
        let read = |address: u64| {
            let offset = usize::try_from(address.checked_sub(registers.stack_start())?).ok()?;
            stack.get(offset..)?.first_chunk().copied().map(u64::from_ne_bytes)
        };
        let mut read = |address| read(address).ok_or(());
        let mut frames =
            self.unwinder.iter_frames(registers.pc, registers.unwind, &mut self.cache, &mut read);
        std::iter::from_fn(|| Some(frames.next().ok()??.address_for_lookup()))
            .take(MAX_FRAMES)
            .collect()
    }
}

/// Loads a file's tables if this line of `/proc/self/maps` maps the start of an ELF file.
fn load_module(line: &str) -> Option<Module<Vec<u8>>> {
    let (mapping, path) = line.split_at(line.find('/')?);
    let [range, _, "00000000", ..] = mapping.split(' ').collect::<Vec<_>>()[..] else {
        return None;
    };
    let start = u64::from_str_radix(range.split_once('-')?.0, 16).ok()?;
    let file = ReadCache::new(std::fs::File::open(path).ok()?);
    let elf = object::File::parse(&file).ok()?;
    let base = elf.segments().map(|segment| segment.address()).min()?;
    let end = elf.segments().map(|segment| segment.address() + segment.size()).max()?;
    let range = |name| {
        elf.section_by_name(name)
            .map(|section| section.address()..section.address() + section.size())
    };
    let data = |name| Some(elf.section_by_name(name)?.data().ok()?.to_vec());
    let sections = ExplicitModuleSectionInfo {
        text_svma: range(".text"),
        eh_frame_svma: range(".eh_frame"),
        eh_frame: data(".eh_frame"),
        eh_frame_hdr_svma: range(".eh_frame_hdr"),
        eh_frame_hdr: data(".eh_frame_hdr"),
        base_svma: base,
        ..Default::default()
    };
    Some(Module::new(path.into(), start..start + (end - base), start, sections))
}
