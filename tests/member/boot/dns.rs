//! Mock DNS server. rusd and etcd read `/etc/resolv.conf`, so it listens on port 53 of its own
//! loopback address, and processes started with [`Dns::prefix`] see a replacement file in a mount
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
}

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
            let server = dns.address.trim_end_matches(":53");
            std::fs::write(
                dns.directory.path().join("resolv.conf"),
                format!("nameserver {server}\n"),
            )
            .expect("it writes");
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

    /// The command prefix that makes a process use this server.
    pub fn prefix(&self) -> Vec<String> {
        let file = self.directory.path().join("resolv.conf");
        let script =
            format!("mount --bind {} /etc/resolv.conf && exec \"$0\" \"$@\"", file.display());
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
