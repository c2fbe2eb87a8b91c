//! The scenario's way to change the simulated world.

use crate::protocol::{CHANNEL_FDS, Command, Exit, Message, Output};
use std::fs::File;
use std::io::{self, Read};
use std::mem::ManuallyDrop;
use std::os::fd::FromRawFd;

/// Most messages are smaller, and so take one system call.
const FIRST_READ_BYTES: usize = 1024;

/// Executes a command, which takes no simulated time. Returns the processes that have exited by
/// themselves since the last command. Panics outside a simulation.
pub fn execute(command: Command) -> Vec<Exit> {
    let exits = send(&vec![(0, Output::Command(command))]).and_then(|()| receive());
    exits.expect("the coordinator outlives the scenario")
}

/// Sends a message from a simulated process to the coordinator.
pub fn send(message: &impl Message) -> io::Result<()> {
    message.write_to(&mut *borrow(CHANNEL_FDS[1]))
}

/// Waits for the coordinator's response. It sends only one, so no read takes a part of the next.
pub fn receive<T: Message>() -> io::Result<T> {
    let (mut channel, mut start) = (borrow(CHANNEL_FDS[0]), [0; FIRST_READ_BYTES]);
    let bytes = channel.read(&mut start)?;
    T::read_from(&mut start[..bytes].chain(&mut *channel))
}

fn borrow(fd: i32) -> ManuallyDrop<File> {
    // SAFETY: the coordinator opens this descriptor for the process, and nothing closes it.
    #[allow(unsafe_code)]
    ManuallyDrop::new(unsafe { File::from_raw_fd(fd) })
}
