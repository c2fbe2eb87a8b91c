//! The scenario's way to change the simulated world.

use crate::protocol::{CHANNEL_FD, Command, Exit, Message, Output};
use std::fs::File;
use std::mem::ManuallyDrop;
use std::os::fd::FromRawFd;

/// Executes a command, which takes no simulated time. Returns the processes that have exited by
/// themselves since the last command. Panics outside a simulation.
pub fn execute(command: Command) -> Vec<Exit> {
    let mut channel = channel();
    vec![(0, Output::Command(command))]
        .write_to(&mut *channel)
        .and_then(|()| Vec::<Exit>::read_from(&mut *channel))
        .expect("the coordinator outlives the scenario")
}

/// The channel of a simulated process to the coordinator.
pub fn channel() -> ManuallyDrop<File> {
    // SAFETY: the coordinator opens this descriptor for the process, and nothing closes it.
    #[allow(unsafe_code)]
    ManuallyDrop::new(unsafe { File::from_raw_fd(CHANNEL_FD) })
}
