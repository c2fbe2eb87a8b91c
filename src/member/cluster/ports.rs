//! The ports of a local cluster. Members must know each other's before they start, and get the same
//! ones after a restart.

use crate::member::{Error, ErrorKind};
use socket2::{Domain, Socket, Type};
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

/// Remembers the ports in the cluster's directory.
const FILE: &str = "ports.json";

#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct MemberPorts {
    pub client: u16,
    pub peer: u16,
}

/// Chooses the ports of `size` members. The returned sockets keep the system from handing them out
/// while their member is stopped. They do not listen, so connections are refused then.
pub fn reserve(
    dir: &Path,
    size: usize,
    client_ports: &[u16],
) -> Result<(Vec<MemberPorts>, Vec<Socket>), Error> {
    let path = dir.join(FILE);
    let failed = |error| Error::new(ErrorKind::Storage, format!("{}: {error}", path.display()));
    let mut all = load(&path).map_err(failed)?.unwrap_or(vec![MemberPorts::default(); size]);
    if all.len() != size {
        let message = format!("{} holds a cluster of {}, not {size}", dir.display(), all.len());
        return Err(Error::new(ErrorKind::Config, message));
    }
    for (ports, wanted) in all.iter_mut().zip(client_ports).filter(|(_, wanted)| **wanted != 0) {
        ports.client = *wanted;
    }
    let mut sockets = Vec::new();
    for port in all.iter_mut().flat_map(|ports| [&mut ports.client, &mut ports.peer]) {
        match bind(*port) {
            Ok((socket, bound)) => {
                sockets.push(socket);
                *port = bound;
            }
            Err(error) if *port == 0 => {
                return Err(Error::new(ErrorKind::Listen, format!("no free port: {error}")));
            }
            // The member retries, and reports the failure.
            Err(_) => {}
        }
    }
    save(dir, &all).map_err(failed)?;
    if !rusd_sys::CAN_RESERVE_PORTS {
        sockets.clear();
    }
    Ok((all, sockets))
}

fn bind(port: u16) -> io::Result<(Socket, u16)> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    // With the option, the system might choose a port that another cluster has reserved.
    socket.set_reuse_address(port != 0)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into())?;
    socket.set_reuse_address(true)?;
    let address = socket.local_addr()?.as_socket().expect("an IP socket has an IP address");
    Ok((socket, address.port()))
}

fn load(path: &Path) -> io::Result<Option<Vec<MemberPorts>>> {
    match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

fn save(dir: &Path, all: &[MemberPorts]) -> io::Result<()> {
    std::fs::create_dir_all(dir)?;
    let mut file = tempfile::NamedTempFile::new_in(dir)?;
    file.write_all(&serde_json::to_vec(all)?)?;
    file.as_file().sync_all()?;
    file.persist(dir.join(FILE))?;
    Ok(())
}
