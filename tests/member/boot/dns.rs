//! Mock DNS server. rusd and etcd read `/etc/resolv.conf`, so it listens on port 53 of its own
//! loopback address, and processes started with [`Dns::prefix`] see replacement files in a mount
//! namespace. Requires root.

use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;

/// A DNS record.
#[derive(Clone)]
pub enum Record {
    /// An A record for 127.0.0.1.
    Localhost,
    /// An SRV record: port and host.
    Srv(u16, String),
    /// The server responds with SERVFAIL.
    ServFail,
    /// The name exists, and has no records.
    Empty,
    /// The server responds with SERVFAIL, but only to queries for IPv6 addresses.
    NoIpv6,
}

/// The files that decide how names resolve.
const FILES: [&str; 3] = ["resolv.conf", "hosts", "nsswitch.conf"];

pub struct Dns {
    directory: tempfile::TempDir,
    /// `ADDRESS:53`, as it appears in errors.
    pub address: String,
}

impl Dns {
    /// Serves this zone; `None` if the process lacks the privileges.
    pub fn start(zone: Vec<(String, Record)>) -> Option<Self> {
        let of_process = u8::try_from(std::process::id() % 250).expect("it is below 250");
        let socket = (1..250)
            .find_map(|last| UdpSocket::bind((Ipv4Addr::new(127, 53, of_process, last), 53)).ok());
        let directory = tempfile::tempdir().expect("a directory");
        let dns = socket.as_ref().map(|socket| Self {
            directory,
            address: socket.local_addr().expect("it is bound").to_string(),
        });
        let works = dns.as_ref().is_some_and(|dns| {
            dns.set_files([&dns.line(), "127.0.0.1 localhost", "hosts: files dns"]);
            dns.command("true".as_ref()).output().is_ok_and(|output| output.status.success())
        });
        if !works {
            rusd_testkit::skipped("discovery by DNS", "port 53 and mount namespaces need root");
            return None;
        }
        let socket = socket.expect("it works");
        std::thread::spawn(move || {
            let mut query = [0; 512];
            while let Ok((length, from)) = socket.recv_from(&mut query) {
                let _ = socket.send_to(&answer(&zone, &query[..length]), from);
            }
        });
        dns
    }

    /// The line of `resolv.conf` that names this server.
    pub fn line(&self) -> String {
        format!("nameserver {}\n", self.address.trim_end_matches(":53"))
    }

    /// Sets the contents of `resolv.conf`, `hosts` and `nsswitch.conf`.
    pub fn set_files(&self, contents: [&str; 3]) {
        for (name, text) in FILES.iter().zip(contents) {
            std::fs::write(self.directory.path().join(name), format!("{text}\n"))
                .expect("it writes");
        }
    }

    /// The command prefix that makes a process use this server.
    pub fn prefix(&self) -> Vec<String> {
        let directory = self.directory.path().display();
        let mounts = FILES.map(|name| format!("mount --bind {directory}/{name} /etc/{name} && "));
        let script = mounts.concat() + "exec \"$0\" \"$@\"";
        ["unshare", "--mount", "sh", "-c", &script].map(str::to_owned).to_vec()
    }

    /// A command that uses this server.
    pub fn command(&self, program: &std::path::Path) -> Command {
        let prefix = self.prefix();
        let mut command = Command::new(&prefix[0]);
        command.args(&prefix[1..]).arg(program);
        command
    }
}

/// Builds a response with all records that match the query's name and type.
fn answer(zone: &[(String, Record)], query: &[u8]) -> Vec<u8> {
    let (mut name, mut at) = (String::new(), 12);
    while query[at] != 0 {
        let end = at + 1 + usize::from(query[at]);
        name += &format!("{}.", String::from_utf8_lossy(&query[at + 1..end]).to_lowercase());
        at = end;
    }
    let kind = query[at + 2];
    let known: Vec<&Record> = zone
        .iter()
        .filter(|(known, _)| format!("{known}.") == name)
        .map(|(_, record)| record)
        .collect();
    let data = |record: &Record| match (record, kind) {
        (Record::Localhost, 1) => Some(vec![127, 0, 0, 1]),
        (Record::Srv(port, host), 33) => {
            let labels =
                host.split('.').flat_map(|label| [&[label.len() as u8], label.as_bytes()].concat());
            Some(
                [0, 0, 0, 0]
                    .into_iter()
                    .chain(port.to_be_bytes())
                    .chain(labels)
                    .chain([0])
                    .collect(),
            )
        }
        _ => None,
    };
    let found: Vec<Vec<u8>> = known.iter().filter_map(|record| data(record)).collect();
    let code = match known[..] {
        [] => 3,
        [Record::ServFail, ..] => 2,
        [Record::NoIpv6, ..] if kind == 28 => 2,
        _ => 0,
    };
    let mut answer = query[..at + 5].to_vec();
    answer[2..12].copy_from_slice(&[0x81, 0x80 | code, 0, 1, 0, found.len() as u8, 0, 0, 0, 0]);
    for data in found {
        answer.extend([0xc0, 12, 0, kind, 0, 1, 0, 0, 0, 9, 0, data.len() as u8]);
        answer.extend(data);
    }
    answer
}
