//! `memcpy`, `memmove` and `memcmp` for the static x86-64 build.
//!
//! musl's versions (`rep movsq`, and byte by byte) cost a range request a tenth more CPU. The
//! linker prefers these, also for C code. They need only SSE2. Short inputs are read completely
//! before any write and long ones are copied in the safe direction, so `memmove` is the same as
//! `memcpy`. Tests link them on every x86-64 target.
#![allow(unsafe_code)] // Assembly; the tests below cover all size classes, alignments and overlaps.

use std::arch::global_asm;

global_asm!(
    ".pushsection .text.memcpy,\"ax\",@progbits",
    ".p2align 5",
    ".globl memcpy",
    ".globl memmove",
    ".type memcpy,@function",
    ".type memmove,@function",
    "memcpy:",
    "memmove:",
    "    mov rax, rdi",
    "    cmp rdx, 16",
    "    jb 20f",
    "    cmp rdx, 32",
    "    ja 17f",
    // 16 to 32 bytes: both ends, which may overlap. The larger sizes do the same with
    // more registers.
    "    movups xmm0, [rsi]",
    "    movups xmm1, [rsi + rdx - 16]",
    "    movups [rdi], xmm0",
    "    movups [rdi + rdx - 16], xmm1",
    "    ret",
    "17: cmp rdx, 64",
    "    ja 12f",
    "    movups xmm0, [rsi]",
    "    movups xmm1, [rsi + 16]",
    "    movups xmm2, [rsi + rdx - 32]",
    "    movups xmm3, [rsi + rdx - 16]",
    "    movups [rdi], xmm0",
    "    movups [rdi + 16], xmm1",
    "    movups [rdi + rdx - 32], xmm2",
    "    movups [rdi + rdx - 16], xmm3",
    "    ret",
    "12: cmp rdx, 128",
    "    ja 13f",
    "    movups xmm0, [rsi]",
    "    movups xmm1, [rsi + 16]",
    "    movups xmm2, [rsi + 32]",
    "    movups xmm3, [rsi + 48]",
    "    movups xmm4, [rsi + rdx - 64]",
    "    movups xmm5, [rsi + rdx - 48]",
    "    movups xmm6, [rsi + rdx - 32]",
    "    movups xmm7, [rsi + rdx - 16]",
    "    movups [rdi], xmm0",
    "    movups [rdi + 16], xmm1",
    "    movups [rdi + 32], xmm2",
    "    movups [rdi + 48], xmm3",
    "    movups [rdi + rdx - 64], xmm4",
    "    movups [rdi + rdx - 48], xmm5",
    "    movups [rdi + rdx - 32], xmm6",
    "    movups [rdi + rdx - 16], xmm7",
    "    ret",
    // More: 64 bytes at a time, to aligned addresses. What isn't aligned at the ends is read first
    // and written last.
    "13: mov rcx, rdi",
    "    sub rcx, rsi",
    "    cmp rcx, rdx",
    "    jb 15f",
    "    movups xmm8, [rsi]",
    "    movups xmm4, [rsi + rdx - 64]",
    "    movups xmm5, [rsi + rdx - 48]",
    "    movups xmm6, [rsi + rdx - 32]",
    "    movups xmm7, [rsi + rdx - 16]",
    "    lea r8, [rdi + rdx - 64]",
    "    mov rcx, rdi",
    "    and rcx, 15",
    "    sub rcx, 16",
    "    sub rsi, rcx",
    "    mov r9, rdi",
    "    sub r9, rcx",
    ".p2align 4",
    "14: movups xmm0, [rsi]",
    "    movups xmm1, [rsi + 16]",
    "    movups xmm2, [rsi + 32]",
    "    movups xmm3, [rsi + 48]",
    "    add rsi, 64",
    "    movaps [r9], xmm0",
    "    movaps [r9 + 16], xmm1",
    "    movaps [r9 + 32], xmm2",
    "    movaps [r9 + 48], xmm3",
    "    add r9, 64",
    "    cmp r9, r8",
    "    jb 14b",
    "    movups [r8], xmm4",
    "    movups [r8 + 16], xmm5",
    "    movups [r8 + 32], xmm6",
    "    movups [r8 + 48], xmm7",
    "    movups [rdi], xmm8",
    "    ret",
    // The target begins inside of the source: from the end to the beginning.
    "15: movups xmm4, [rsi]",
    "    movups xmm5, [rsi + 16]",
    "    movups xmm6, [rsi + 32]",
    "    movups xmm7, [rsi + 48]",
    "    movups xmm8, [rsi + rdx - 16]",
    "    lea r8, [rdi + 64]",
    "    lea r9, [rdi + rdx]",
    "    mov r10, r9",
    "    and r10, 15",
    "    add rsi, rdx",
    "    sub rsi, r10",
    "    mov rcx, r9",
    "    sub rcx, r10",
    ".p2align 4",
    "16: movups xmm0, [rsi - 16]",
    "    movups xmm1, [rsi - 32]",
    "    movups xmm2, [rsi - 48]",
    "    movups xmm3, [rsi - 64]",
    "    sub rsi, 64",
    "    movaps [rcx - 16], xmm0",
    "    movaps [rcx - 32], xmm1",
    "    movaps [rcx - 48], xmm2",
    "    movaps [rcx - 64], xmm3",
    "    sub rcx, 64",
    "    cmp rcx, r8",
    "    ja 16b",
    "    movups [rdi], xmm4",
    "    movups [rdi + 16], xmm5",
    "    movups [rdi + 32], xmm6",
    "    movups [rdi + 48], xmm7",
    "    movups [r9 - 16], xmm8",
    "    ret",
    // Less than 16 bytes.
    "20: cmp edx, 8",
    "    jb 21f",
    "    mov rcx, [rsi]",
    "    mov r8, [rsi + rdx - 8]",
    "    mov [rdi], rcx",
    "    mov [rdi + rdx - 8], r8",
    "    ret",
    "21: cmp edx, 4",
    "    jb 22f",
    "    mov ecx, [rsi]",
    "    mov r8d, [rsi + rdx - 4]",
    "    mov [rdi], ecx",
    "    mov [rdi + rdx - 4], r8d",
    "    ret",
    // One to three: the first, the middle and the last byte, which may be the same.
    "22: test edx, edx",
    "    jz 23f",
    "    mov r9, rdx",
    "    shr r9, 1",
    "    movzx ecx, byte ptr [rsi]",
    "    movzx r8d, byte ptr [rsi + r9]",
    "    movzx r10d, byte ptr [rsi + rdx - 1]",
    "    mov [rdi], cl",
    "    mov [rdi + r9], r8b",
    "    mov [rdi + rdx - 1], r10b",
    "23: ret",
    ".size memcpy, . - memcpy",
    ".size memmove, . - memmove",
    ".popsection",
    //
    ".pushsection .text.memcmp,\"ax\",@progbits",
    ".p2align 5",
    ".globl memcmp",
    ".globl bcmp",
    ".type memcmp,@function",
    ".type bcmp,@function",
    "memcmp:",
    "bcmp:",
    "    cmp rdx, 16",
    "    jb 34f",
    // 16 bytes at a time; the last 16 may overlap those before.
    "    lea r8, [rdx - 16]",
    "    xor ecx, ecx",
    ".p2align 4",
    "31: movups xmm0, [rdi + rcx]",
    "    movups xmm1, [rsi + rcx]",
    "    pcmpeqb xmm0, xmm1",
    "    pmovmskb eax, xmm0",
    "    xor eax, 0xffff",
    "    jnz 33f",
    "    cmp rcx, r8",
    "    jae 32f",
    "    add rcx, 16",
    "    cmp rcx, r8",
    "    cmova rcx, r8",
    "    jmp 31b",
    "32: ret",
    "33: bsf eax, eax",
    "    add rcx, rax",
    "    movzx eax, byte ptr [rdi + rcx]",
    "    movzx edx, byte ptr [rsi + rcx]",
    "    sub eax, edx",
    "    ret",
    "34: cmp edx, 8",
    "    jb 35f",
    "    mov rax, [rdi]",
    "    mov rcx, [rsi]",
    "    cmp rax, rcx",
    "    jne 36f",
    "    mov rax, [rdi + rdx - 8]",
    "    mov rcx, [rsi + rdx - 8]",
    "    cmp rax, rcx",
    "    jne 36f",
    "    xor eax, eax",
    "    ret",
    "35: cmp edx, 4",
    "    jb 37f",
    "    mov eax, [rdi]",
    "    mov ecx, [rsi]",
    "    cmp eax, ecx",
    "    jne 36f",
    "    mov eax, [rdi + rdx - 4]",
    "    mov ecx, [rsi + rdx - 4]",
    "    cmp eax, ecx",
    "    jne 36f",
    "    xor eax, eax",
    "    ret",
    // The first byte that differs decides: swapped, it is the highest one of those that do.
    "36: bswap rax",
    "    bswap rcx",
    "    cmp rax, rcx",
    "    sbb eax, eax",
    "    or eax, 1",
    "    ret",
    "37: xor ecx, ecx",
    "    xor eax, eax",
    "38: cmp rcx, rdx",
    "    je 39f",
    "    movzx eax, byte ptr [rdi + rcx]",
    "    movzx r8d, byte ptr [rsi + rcx]",
    "    inc rcx",
    "    sub eax, r8d",
    "    jz 38b",
    "39: ret",
    ".size memcmp, . - memcmp",
    ".size bcmp, . - bcmp",
    ".popsection",
);

#[cfg(test)]
mod tests {
    use std::ffi::c_void;
    use std::hint::black_box;

    /// Covers every size class, and several iterations of each loop.
    const MAX_LENGTH: usize = 400;
    /// The code depends on addresses only modulo 16.
    const ALIGNMENTS: usize = 16;

    unsafe extern "C" {
        fn memcpy(target: *mut c_void, source: *const c_void, length: usize) -> *mut c_void;
        fn memmove(target: *mut c_void, source: *const c_void, length: usize) -> *mut c_void;
        fn memcmp(left: *const c_void, right: *const c_void, length: usize) -> i32;
        fn bcmp(left: *const c_void, right: *const c_void, length: usize) -> i32;
    }
    type Copy = unsafe extern "C" fn(*mut c_void, *const c_void, usize) -> *mut c_void;
    type Compare = unsafe extern "C" fn(*const c_void, *const c_void, usize) -> i32;

    /// The expected content. The checks use no slice operations: those call the code under test.
    fn pattern(index: usize) -> u8 {
        (index.wrapping_mul(0x9e37_79b1) >> 13) as u8
    }

    #[test]
    fn the_assembly_replaces_the_c_library() {
        assert_eq!(black_box(memcpy as Copy as usize), black_box(memmove as Copy as usize));
        assert_eq!(black_box(memcmp as Compare as usize), black_box(bcmp as Compare as usize));
    }

    #[test]
    fn copies_every_length_alignment_and_overlap() {
        let copy = black_box(memmove as Copy);
        let mut buffer: Vec<u8> = (0..3 * MAX_LENGTH + 8 * ALIGNMENTS).map(pattern).collect();
        let middle = MAX_LENGTH + 3 * ALIGNMENTS;
        for (length, source) in (0..=MAX_LENGTH)
            .flat_map(|length| (middle..middle + ALIGNMENTS).map(move |source| (length, source)))
        {
            // From disjoint below the source, through every overlap, to disjoint above it.
            for target in source - length - ALIGNMENTS..=source + length + ALIGNMENTS {
                let base = buffer.as_mut_ptr();
                // SAFETY: both ranges are inside the buffer.
                unsafe {
                    let (to, from) = (base.add(target).cast(), base.add(source).cast());
                    assert_eq!(copy(to, from, length), to);
                };
                let mut index = target - 2 * ALIGNMENTS;
                while index < target + length + 2 * ALIGNMENTS {
                    let origin = if index >= target && index < target + length {
                        index - target + source
                    } else {
                        index
                    };
                    // SAFETY: the margins are inside the buffer.
                    let found = unsafe { base.add(index).replace(pattern(index)) };
                    assert!(
                        found == pattern(origin),
                        "{length} bytes from {source} to {target}: byte {index}"
                    );
                    index += 1;
                }
            }
        }
    }

    #[test]
    fn compares_every_length_alignment_and_position() {
        let compare = black_box(memcmp as Compare);
        for (length, shift) in
            (0..=MAX_LENGTH).flat_map(|length| (0..ALIGNMENTS).map(move |shift| (length, shift)))
        {
            // The bytes around the ranges differ, and must not count.
            let framed = |before: usize, fill: u8| {
                [vec![fill; before], (0..length).map(pattern).collect(), vec![fill; 32]].concat()
            };
            let (mut left, mut right) = (framed(shift, 0), framed(1, 255));
            // SAFETY: both ranges are inside their buffers.
            let order = |left: &[u8], right: &[u8]| {
                unsafe {
                    compare(left[shift..].as_ptr().cast(), right[1..].as_ptr().cast(), length)
                }
                .signum()
            };
            assert_eq!(order(&left, &right), 0, "{length} bytes");
            // Backwards, with alternating signs: the first difference must win, compared unsigned.
            for position in (0..length).rev() {
                let (one, other, expected) =
                    if position % 2 == 0 { (0x7f, 0x80, -1) } else { (0xff, 0, 1) };
                (left[shift + position], right[1 + position]) = (one, other);
                assert_eq!(
                    order(&left, &right),
                    expected,
                    "{length} bytes, first difference at {position}"
                );
            }
        }
    }
}
