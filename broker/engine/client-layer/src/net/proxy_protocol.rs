//! Reads the header of the PROXY protocol, versions 1 and 2, in which a proxy names the client that
//! it connects for. It comes before the client's first byte.

use std::io;
use std::net::SocketAddr;

use ppp::{v1, v2};
use tokio::io::{AsyncRead, AsyncReadExt};

/// The longest header of version 1, including the end of the line.
const MAX_V1_LENGTH: usize = 107;
/// The longest header of version 2 that is accepted: addresses and optional fields.
const MAX_V2_LENGTH: usize = 4096;
/// The bytes that distinguish the versions. No header is shorter.
const PREFIX_LENGTH: usize = v2::PROTOCOL_PREFIX.len();

/// Why the client's address is not known.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProxyError {
    /// The connection ended without any data, as those of health checks do.
    #[error("the connection closed without sending data")]
    NoData,
    /// The connection failed or ended within the header.
    #[error("incomplete PROXY protocol header: {0}")]
    Incomplete(#[from] io::Error),
    /// The data are not a valid header.
    #[error("invalid PROXY protocol header, which amqp.proxy-protocol requires: {0}")]
    Malformed(String),
}

/// Reads the header, and nothing after it. Returns the client's address, or `None` if the proxy
/// connects for itself or does not know the client.
pub(crate) async fn read_header(stream: &mut (impl AsyncRead + Unpin)) -> Result<Option<SocketAddr>, ProxyError> {
    let mut header = vec![0; PREFIX_LENGTH];
    let first = stream.read(&mut header).await?;
    if first == 0 {
        return Err(ProxyError::NoData);
    }
    stream.read_exact(&mut header[first..]).await?;
    if header == v2::PROTOCOL_PREFIX {
        return read_v2(stream, header).await;
    }
    if !header.starts_with(v1::PROTOCOL_PREFIX.as_bytes()) {
        return Err(ProxyError::Malformed(format!("found {:?}", String::from_utf8_lossy(&header))));
    }
    while !header.ends_with(b"\r\n") {
        if header.len() == MAX_V1_LENGTH {
            return Err(ProxyError::Malformed("the header line is too long".to_owned()));
        }
        header.push(stream.read_u8().await?);
    }
    let parsed = v1::Header::try_from(header.as_slice()).map_err(|error| ProxyError::Malformed(error.to_string()))?;
    Ok(match parsed.addresses {
        v1::Addresses::Tcp4(ip) => Some((ip.source_address, ip.source_port).into()),
        v1::Addresses::Tcp6(ip) => Some((ip.source_address, ip.source_port).into()),
        v1::Addresses::Unknown => None,
    })
}

/// Reads the rest of a header of version 2, which contains its own length.
async fn read_v2(stream: &mut (impl AsyncRead + Unpin), mut header: Vec<u8>) -> Result<Option<SocketAddr>, ProxyError> {
    let mut rest = [0; 4];
    stream.read_exact(&mut rest).await?;
    header.extend(rest);
    let length = usize::from(u16::from_be_bytes([rest[2], rest[3]]));
    if length > MAX_V2_LENGTH {
        return Err(ProxyError::Malformed(format!("the header has {length} bytes")));
    }
    let before = header.len();
    header.resize(before + length, 0);
    stream.read_exact(&mut header[before..]).await?;
    let parsed = v2::Header::try_from(header.as_slice()).map_err(|error| ProxyError::Malformed(error.to_string()))?;
    Ok(match (parsed.command, parsed.addresses) {
        (v2::Command::Proxy, v2::Addresses::IPv4(ip)) => Some((ip.source_address, ip.source_port).into()),
        (v2::Command::Proxy, v2::Addresses::IPv6(ip)) => Some((ip.source_address, ip.source_port).into()),
        _ => None,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use ppp::v2::Builder;
    use proptest::prelude::*;

    use super::*;

    /// The address in a header, and the data that are left after it.
    async fn read(bytes: &[u8]) -> (Result<Option<SocketAddr>, ProxyError>, Vec<u8>) {
        let mut bytes = bytes;
        let client = read_header(&mut bytes).await;
        (client, bytes.to_vec())
    }

    fn v2_header(addresses: impl Into<v2::Addresses>, command: v2::Command) -> Vec<u8> {
        let version = v2::Version::Two | command;
        let protocol = v2::Protocol::Stream;
        let mut header = Builder::with_addresses(version, protocol, addresses).build().unwrap();
        header.extend(b"AMQP");
        header
    }

    #[tokio::test]
    async fn both_versions_name_the_client_and_leave_its_bytes() {
        let client: SocketAddr = "203.0.113.7:4711".parse().unwrap();
        let here: SocketAddr = "10.0.0.1:5672".parse().unwrap();
        let (found, rest) = read(b"PROXY TCP4 203.0.113.7 10.0.0.1 4711 5672\r\nAMQP").await;
        assert_eq!((found.unwrap(), rest.as_slice()), (Some(client), &b"AMQP"[..]));
        let (found, rest) = read(&v2_header((client, here), v2::Command::Proxy)).await;
        assert_eq!((found.unwrap(), rest.as_slice()), (Some(client), &b"AMQP"[..]));
        let (found, rest) = read(&v2_header((client, here), v2::Command::Local)).await;
        assert_eq!((found.unwrap(), rest.as_slice()), (None, &b"AMQP"[..]), "the proxy's own check");
        assert_eq!(read(b"PROXY UNKNOWN\r\n").await.0.unwrap(), None);
    }

    #[tokio::test]
    async fn errors_distinguish_missing_incomplete_and_malformed_headers() {
        assert!(matches!(read(b"").await.0, Err(ProxyError::NoData)));
        assert!(matches!(read(b"PROXY TCP4 203.0").await.0, Err(ProxyError::Incomplete(_))));
        for wrong in [&b"AMQP\0\0\x09\x01\x01\0\0\0"[..], b"PROXY TCP4 here there 1 2\r\n", &[b'P'; 200]] {
            assert!(matches!(read(wrong).await.0, Err(ProxyError::Malformed(_))), "{wrong:?}");
        }
        let endless = [b"PROXY TCP4 ".to_vec(), vec![b'1'; 200]].concat();
        assert!(matches!(read(&endless).await.0, Err(ProxyError::Malformed(_))));
    }

    proptest! {
        #[test]
        fn arbitrary_input_is_never_read_beyond_the_limit(bytes: Vec<u8>, version in 0..3usize) {
            let prefix = [&b""[..], b"PROXY ", v2::PROTOCOL_PREFIX][version];
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let input = [prefix, &bytes, &[b'0'; 2 * MAX_V2_LENGTH]].concat();
            let (_, rest) = runtime.block_on(read(&input));
            prop_assert!(input.len() - rest.len() <= PREFIX_LENGTH + 4 + MAX_V2_LENGTH);
        }
    }
}
