//! Resolves SRV records (RFC 2782) that list failover candidates. The C library resolves only
//! addresses.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use kingbus_log::state::failover_state::{Server, Targets};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::os;

/// Maximum number of name servers tried, as in `resolv.conf(5)`.
const SERVERS_MAX: usize = 3;

/// Timeout per name server.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Longer responses are fetched over TCP.
const DATAGRAM_BYTES_MAX: usize = 4096;

/// Why a name cannot be resolved.
#[derive(Debug, thiserror::Error)]
pub enum ResolveError {
    #[error("/etc/resolv.conf lists no name server. Set `name_servers`")]
    NoServer,
    #[error("name server {server}: {error}")]
    Failed {
        server: SocketAddr,
        error: io::Error,
    },
    #[error("name server {server}: timed out")]
    Timeout { server: SocketAddr },
}

/// Parses a name server address with an optional port.
pub fn name_server(text: &str) -> Option<SocketAddr> {
    let usual = |ip: IpAddr| SocketAddr::new(ip, 53);
    text.parse().or_else(|_| text.parse().map(usual)).ok()
}

/// Returns the targets of a name's SRV records, at least one. Uses the system's name servers if
/// `servers` is empty.
pub async fn resolve(name: &str, servers: &[SocketAddr]) -> Result<Targets, ResolveError> {
    let mut servers = servers.to_vec();
    if servers.is_empty() {
        let text = os::blocking(|| std::fs::read_to_string("/etc/resolv.conf").ok()).await;
        servers = listed(&text.flatten().unwrap_or_default());
    }
    let mut failure = ResolveError::NoServer;
    for server in servers.into_iter().take(SERVERS_MAX) {
        failure = match timeout(ANSWER_TIMEOUT, ask(name, server)).await {
            Ok(Ok(targets)) => return Ok(targets),
            Ok(Err(error)) => ResolveError::Failed { server, error },
            Err(_) => ResolveError::Timeout { server },
        };
    }
    Err(failure)
}

fn listed(resolv_conf: &str) -> Vec<SocketAddr> {
    let of_line =
        |line: &str| name_server(line.strip_prefix("nameserver")?.split_whitespace().next()?);
    resolv_conf.lines().filter_map(of_line).collect()
}

async fn ask(name: &str, server: SocketAddr) -> io::Result<Targets> {
    let mut query = Packet::new_query(os::random());
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    let name = Name::new(name).map_err(io::Error::other)?;
    query.questions.push(Question::new(
        name,
        TYPE::SRV.into(),
        CLASS::IN.into(),
        false,
    ));
    let question = query.build_bytes_vec().map_err(io::Error::other)?;
    let mut answer = by_udp(&question, server).await?;
    if !Packet::parse(&answer).is_ok_and(|whole| !whole.has_flags(PacketFlag::TRUNCATION)) {
        answer = by_tcp(&question, server).await?;
    }
    targets(&answer, query.id())
}

async fn by_udp(question: &[u8], server: SocketAddr) -> io::Result<Vec<u8>> {
    let own: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((own, 0)).await?;
    socket.connect(server).await?;
    socket.send(question).await?;
    let mut answer = Vec::with_capacity(DATAGRAM_BYTES_MAX);
    socket.recv_buf(&mut answer).await?;
    Ok(answer)
}

async fn by_tcp(question: &[u8], server: SocketAddr) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let len = (question.len() as u16).to_be_bytes();
    stream.write_all(&[&len, question].concat()).await?;
    let mut answer = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}

fn targets(answer: &[u8], id: u16) -> io::Result<Targets> {
    let answer = Packet::parse(answer).map_err(io::Error::other)?;
    if answer.id() != id || !answer.has_flags(PacketFlag::RESPONSE) {
        return Err(io::Error::other("the response does not match the query"));
    }
    let records = answer.answers.iter().filter_map(|record| {
        let RData::SRV(srv) = &record.rdata else {
            return None;
        };
        // A target of "." means that the service is not available.
        let host = srv.target.to_string().trim_end_matches('.').to_lowercase();
        (!host.is_empty()).then_some((
            Server {
                host,
                port: srv.port,
            },
            srv.priority,
        ))
    });
    let targets: Targets = records.collect();
    match answer.rcode() {
        RCODE::NoError if !targets.is_empty() => Ok(targets),
        RCODE::NoError | RCODE::NameError => {
            Err(io::Error::other("no SRV record exists for this name"))
        }
        other => Err(io::Error::other(format!("response code {other:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_servers_are_read_with_and_without_a_port() {
        let text =
            "# nameserver 127.0.0.9\nsearch test\nnameserver\t127.0.0.53 # own\r\nnameserver ::1\n";
        let expected = ["127.0.0.53:53", "[::1]:53"].map(|one| name_server(one).expect(one));
        assert_eq!(listed(text), expected);
        assert_eq!(name_server("localhost"), None);
    }
}
