//! Coverage-guided fuzzing: hands a fuzz test's check to libFuzzer. `scripts/fuzz-parsers.sh`
//! instruments the code, and runs each test in a process and a directory of its own.
#![allow(unsafe_code)]

use libfuzzer_sys as _;
use std::cell::Cell;
use std::ffi::{CString, c_char, c_int, c_void};

type Check<'a> = &'a mut dyn FnMut(&[u8]) -> bool;
type Callback = extern "C" fn(*const u8, usize) -> c_int;

unsafe extern "C" {
    fn LLVMFuzzerRunDriver(argc: *mut c_int, argv: *mut *mut *mut c_char, run: Callback) -> c_int;
}

thread_local! {
    /// The running test's [`Check`], because libFuzzer's callback takes no context.
    static CHECK: Cell<*mut c_void> = const { Cell::new(std::ptr::null_mut()) };
}

/// Adds the seeds to `./corpus` and fuzzes. It ends the process, as libFuzzer does.
pub fn run(seeds: &[Vec<u8>], flags: &[String], mut check: Check<'_>) {
    std::fs::create_dir_all("corpus").expect("a writable directory");
    for (number, seed) in seeds.iter().enumerate() {
        std::fs::write(format!("corpus/seed-{number}"), seed).expect("a writable directory");
    }
    let words = ["fuzz", "corpus"].into_iter().chain(flags.iter().map(String::as_str));
    let mut words: Vec<_> =
        words.map(|word| CString::new(word).expect("no NUL").into_raw()).collect();
    let (mut argc, mut argv) = (words.len() as c_int, words.as_mut_ptr());
    CHECK.set((&raw mut check).cast());
    // SAFETY: `argv` has `argc` strings, which outlive the call, as `check` does.
    std::process::exit(unsafe { LLVMFuzzerRunDriver(&raw mut argc, &raw mut argv, run_one) });
}

/// A panic aborts here, and libFuzzer then saves the input.
extern "C" fn run_one(data: *const u8, length: usize) -> c_int {
    // SAFETY: libFuzzer calls this on the thread of `run`, with `length` allocated bytes.
    unsafe { (*CHECK.get().cast::<Check<'_>>())(std::slice::from_raw_parts(data, length)) };
    0
}
