use std::io::IoSlice;

use bytes::Buf;

use crate::{
    Command, Destination, DestinationError, FrameError, FrameReader, MAX_HEAD_SIZE, MAX_HEADERS, Output, Version,
};

/// The frames in `input` as text, when it arrives in pieces of `step` bytes.
fn read(version: Version, input: &[u8], step: usize) -> Result<Vec<String>, FrameError> {
    let mut reader = FrameReader::new(8);
    let mut frames = Vec::new();
    reader.version = version;
    for piece in input.chunks(step) {
        reader.buffer().extend_from_slice(piece);
        while let Some(frame) = reader.next_frame()? {
            let headers = frame.headers().map(|(name, value)| [name, b"=", value, b";"].concat());
            let text = [headers.collect::<Vec<_>>().concat(), frame.body.to_vec()].concat();
            frames.push(format!("{} {}", frame.command.name(), String::from_utf8(text).unwrap()));
        }
    }
    Ok(frames)
}

#[test]
fn frames_do_not_depend_on_how_the_input_is_split() {
    let input = b"\r\n\nSEND\r\na:1\r\nb::\na:2\n\r\nbody\n\0\n\nSEND\ncontent-length:3\n\n\0a\0\0ACK\n\\c:\\\\\\n\n\n\0x\n\n\0";
    for step in 1..=input.len() {
        let expected = ["SEND a=1;b=:;body\n", "SEND content-length=3;\0a\0", "ACK :=\\\n;", "UNKNOWN "];
        assert_eq!(read(Version::V1_2, input, step).unwrap(), expected, "step {step}");
    }
}

#[test]
fn the_habits_of_old_clients_are_tolerated() {
    let input = b"\0ACK\ncontent-length:3\n\n\0\0\nSEND\na:  b \nc: \ncontent-length: 1\n\n\0\0";
    for step in 1..=input.len() {
        let expected = ["ACK content-length=3;", "SEND a=b ;c=;content-length=1;\0"];
        assert_eq!(read(Version::V1_0, input, step).unwrap(), expected, "step {step}");
    }
    assert_eq!(read(Version::V1_1, b"SEND\na: b\n\n\0", 99).unwrap(), ["SEND a= b;"]);
}

#[test]
fn only_a_plain_name_is_a_queue_without_a_prefix() {
    let parse = |text: &str| Destination::parse(text.as_bytes());
    for (text, queue) in
        [("a:b", "a:b"), ("a%2Fb", "a/b"), ("queue://a.b", "a.b"), ("anycast://a", "a"), ("/queue/a::b", "a::b")]
    {
        assert_eq!(parse(text), Ok(Destination::Queue(queue.to_owned())));
    }
    for text in ["ready?", "a->b", "2*3"] {
        assert_eq!(parse(text), Ok(Destination::Queue(text.to_owned())));
    }
    assert_eq!(parse("topic://a.*.>"), Ok(Destination::Topic("a.*.#".to_owned())));
    for text in ["topic/a", " /queue/a", "temp-queue://a", "events::billing", "a,b", "a?b=1", "a.>", "*.a"] {
        assert_eq!(parse(text), Err(DestinationError::Ambiguous));
        assert_eq!(Destination::literal_queue(text.as_bytes()).as_deref(), Some(text));
    }
    for text in ["topic://", "topic://a,b", "topic://a::b", "queue://a?consumer.exclusive=true", "queue://a.>"] {
        assert!(matches!(parse(text), Err(DestinationError::Invalid(_))), "{text}");
    }
}

#[test]
fn escapes_depend_on_the_version_and_the_command() {
    let input = b"SEND\npath:C\\c\\tmp\n\n\0";
    assert_eq!(read(Version::V1_0, input, 99).unwrap(), ["SEND path=C\\c\\tmp;"]);
    assert_eq!(read(Version::V1_1, input, 99), Err(FrameError::Line(2, "has an undefined escape sequence")));
    assert_eq!(read(Version::V1_2, b"CONNECT\npasscode:\\c\\t\\\n\n\0", 99).unwrap(), ["CONNECT passcode=:\\t\\;"]);
}

#[test]
fn defects_and_limits_are_reported_before_the_frame_is_complete() {
    let headers = |count| format!("SEND\n{}", "a:\n".repeat(count));
    assert_eq!(read(Version::V1_2, format!("{}\n12345678\0", headers(MAX_HEADERS)).as_bytes(), 5).unwrap().len(), 1);
    for (input, error) in [
        (headers(MAX_HEADERS + 1), FrameError::TooManyHeaders),
        ("a".repeat(MAX_HEAD_SIZE), FrameError::HeadTooLarge),
        ("SEND\ncontent-length:9\n\n".to_owned(), FrameError::BodyTooLarge(8)),
        (format!("SEND\ncontent-length:{}\n\n", "9".repeat(30)), FrameError::BodyTooLarge(8)),
        ("SEND\n\n123456789".to_owned(), FrameError::BodyTooLarge(8)),
        ("SEND\ncontent-length:-1\n\n".to_owned(), FrameError::InvalidLength),
        ("SEND\ncontent-length:1\n\nab".to_owned(), FrameError::Unterminated(1)),
        ("AMQP\0".to_owned(), FrameError::Line(1, "contains a NUL byte")),
        ("SEND\na:b\nc\n".to_owned(), FrameError::Line(3, "is a header without a colon")),
    ] {
        assert_eq!(read(Version::V1_2, input.as_bytes(), 5), Err(error));
    }
}

#[test]
fn no_header_can_add_a_line_or_end_the_frame() {
    for (version, expected) in [
        (Version::V1_0, "MESSAGE a=\\nb:\\\u{fffd};content-length=1;\0"),
        (Version::V1_2, "MESSAGE a=\nb:\\\u{fffd};c:d=;content-length=1;\0"),
    ] {
        let mut output = Output::default();
        output.version = version;
        output.frame(Command::Message, &[("a", b"\nb:\\\0"), ("c:d", b"")], b"\0");
        assert_eq!(read(version, output.chunk(), 99).unwrap(), [expected]);
    }
}

#[test]
fn separate_frames_keep_their_boundaries_after_partial_writes() {
    let mut output = Output::with_separate_frames();
    output.frame(Command::Receipt, &[], b"");
    output.heartbeat();
    output.frame(Command::Error, &[], b"");
    let mut after = |count| {
        output.advance(count);
        let mut slices = [IoSlice::new(b""); 4];
        let filled = output.chunks_vectored(&mut slices);
        slices[..filled].iter().map(|slice| String::from_utf8(slice.to_vec()).unwrap()).collect::<Vec<_>>()
    };
    assert_eq!(after(3), ["EIPT\n\n\0", "\n", "ERROR\n\n\0"]);
    assert_eq!(after(9), ["RROR\n\n\0"]);
    assert!(after(7).is_empty());
}
