use std::io::IoSlice;

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::net::UnixStream;

use super::{Endpoint, accept};
use crate::net::Socket;

fn endpoint() -> Endpoint {
    Endpoint {
        path: "/ws".to_owned(),
        subprotocols: &[],
        origins: vec![],
        max_frame_size: 9,
        accepts_text: true,
        prefers_text: true,
    }
}

/// A client's stream and the server's socket, over a pipe of `capacity` bytes.
async fn connect(capacity: usize) -> (DuplexStream, Socket) {
    let (mut client, server) = duplex(capacity);
    let endpoint = endpoint();
    let upgrade = async {
        let request = "GET /ws HTTP/1.1\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
                       Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
        client.write_all(request.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\n") {
            response.push(client.read_u8().await.unwrap());
        }
    };
    let (socket, ()) = tokio::join!(accept(server.into(), &endpoint), upgrade);
    (client, socket.unwrap())
}

/// A client's frame with a mask of zeros.
fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    [&[first, 0x80 | payload.len() as u8, 0, 0, 0, 0], payload].concat()
}

async fn rest(client: &mut DuplexStream) -> Vec<u8> {
    let mut received = Vec::new();
    client.read_to_end(&mut received).await.unwrap();
    received
}

#[tokio::test]
async fn each_slice_is_one_message_however_the_writes_are_split() {
    for capacity in [1, 2, 3, 5, 7, 4096] {
        let (mut client, mut socket) = connect(capacity).await;
        let write = async {
            let mut slices = ["één".as_bytes(), b"", b"\xff\x00", b"three"].map(IoSlice::new);
            let mut slices = &mut slices[..];
            while !slices.is_empty() {
                let written = socket.writer.write_vectored(slices).await.unwrap();
                IoSlice::advance_slices(&mut slices, written);
            }
            socket.writer.shutdown().await.unwrap();
        };
        let (received, ()) = tokio::join!(rest(&mut client), write);
        assert_eq!(received, b"\x81\x05\xc3\xa9\xc3\xa9n\x82\x02\xff\x00\x81\x05three\x88\x02\x03\xe8", "{capacity}");
    }
}

#[tokio::test]
async fn a_pong_does_not_interrupt_a_message() {
    let (mut client, mut socket) = connect(16).await;
    let message = [b'm'; 20];
    let written = socket.writer.write(&message).await.unwrap();
    client.write_all(&[frame(0x89, b"p"), frame(0x82, b"d")].concat()).await.unwrap();
    assert_eq!(socket.reader.read_u8().await.unwrap(), b'd');
    client.write_all(&frame(0x88, b"")).await.unwrap();
    let finish = async {
        assert_eq!(socket.reader.read(&mut [0; 64]).await.unwrap(), 0);
        socket.writer.write_all(&message[written..]).await.unwrap();
        assert!(socket.writer.write(b"late").await.is_err());
        socket.writer.shutdown().await.unwrap();
    };
    let (received, ()) = tokio::join!(rest(&mut client), finish);
    assert_eq!(received, [b"\x81\x14", &message[..], b"\x8a\x01p\x88\x02\x03\xe8"].concat());
}

#[tokio::test]
async fn an_oversized_frame_closes_with_1009_after_the_earlier_data() {
    let (mut client, mut socket) = connect(4096).await;
    client.write_all(&[frame(0x82, b"ok"), frame(0x82, b"0123456789")].concat()).await.unwrap();
    let mut data = Vec::new();
    let error = socket.reader.read_to_end(&mut data).await.unwrap_err();
    assert_eq!(data, b"ok");
    assert_eq!(error.to_string(), "a WebSocket frame of 10 bytes exceeds the limit of 9 bytes");
    drop(socket);
    assert_eq!(rest(&mut client).await, b"\x88\x02\x03\xf1");
}

#[tokio::test]
async fn a_close_frame_or_a_closed_socket_is_a_disconnect() {
    for sends_close_frame in [false, true] {
        let (mut client, server) = UnixStream::pair().unwrap();
        let mut socket = super::stream::wrap(server.into(), &endpoint());
        client.write_all(&frame(0x82, b"data")).await.unwrap();
        assert!(!socket.reader.is_disconnected());
        if sends_close_frame {
            client.write_all(&frame(0x88, b"")).await.unwrap();
            assert_eq!(socket.reader.read(&mut [0; 64]).await.unwrap(), 4);
        } else {
            client.shutdown().await.unwrap();
        }
        assert!(socket.reader.is_disconnected(), "{sends_close_frame}");
    }
}
