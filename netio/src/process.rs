//! A process handle that is safe against PID reuse.

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::io;
use std::os::fd::OwnedFd;

/// A process, referenced by a pidfd.
#[derive(Debug)]
pub struct Process(OwnedFd);

impl Process {
    /// Opens the process that currently has this PID.
    ///
    /// # Errors
    /// If there is no such process.
    pub fn find(pid: u32) -> io::Result<Process> {
        let pid = i32::try_from(pid)
            .ok()
            .and_then(Pid::from_raw)
            .ok_or(io::ErrorKind::InvalidInput)?;
        Ok(Process(pidfd_open(pid, PidfdFlags::empty())?))
    }

    /// Sends `SIGKILL`, unless the process has already exited.
    pub fn kill(&self) {
        let _ = pidfd_send_signal(&self.0, Signal::KILL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    #[test]
    fn kill_terminates_process_and_is_idempotent() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let process = Process::find(child.id()).unwrap();
        process.kill();
        assert_eq!(child.wait().unwrap().signal(), Some(9));
        process.kill();
        assert!(Process::find(child.id()).is_err() && Process::find(0).is_err());
    }
}
