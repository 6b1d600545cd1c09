//! A strict decoder of AMQP 1.0 messages, which shares no code with the codec. It panics if a rule of the standard is broken.

#[derive(Clone, Debug, PartialEq)]
enum Node<'a> {
    /// The constructor and the bytes.
    Simple(u8, &'a [u8]),
    Binary,
    String(&'a str),
    Symbol(&'a str),
    List(Vec<Node<'a>>),
    Map(Vec<(Node<'a>, Node<'a>)>),
    Array(Vec<Node<'a>>),
    Described(Box<(Node<'a>, Node<'a>)>),
}

fn take<'a>(input: &mut &'a [u8], length: usize) -> &'a [u8] {
    input.split_off(..length).expect("a value is complete")
}

fn number(input: &mut &[u8], width: usize) -> usize {
    take(input, width).iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
}

fn value<'a>(input: &mut &'a [u8]) -> Node<'a> {
    match take(input, 1)[0] {
        0 => Node::Described(Box::new((value(input), value(input)))),
        constructor => contents(constructor, input),
    }
}

fn contents<'a>(constructor: u8, input: &mut &'a [u8]) -> Node<'a> {
    let width = match constructor {
        0x45 => return Node::List(Vec::new()),
        0x40..=0x44 => 0,
        0x50..=0x56 | 0xa0 | 0xa1 | 0xa3 | 0xc0 | 0xc1 | 0xe0 => 1,
        0x60 | 0x61 => 2,
        0x70..=0x74 | 0xb0 | 0xb1 | 0xb3 | 0xd0 | 0xd1 | 0xf0 => 4,
        0x80..=0x84 => 8,
        0x94 | 0x98 => 16,
        _ => panic!("unknown constructor {constructor:#x}"),
    };
    if constructor < 0xa0 {
        return Node::Simple(constructor, take(input, width));
    }
    let size = number(input, width);
    let mut inner = take(input, size);
    let text = |bytes| str::from_utf8(bytes).expect("a string is UTF-8");
    match constructor & 0xef {
        0xa0 => return Node::Binary,
        0xa1 => return Node::String(text(inner)),
        0xa3 => return Node::Symbol(Some(text(inner)).filter(|name| name.is_ascii()).expect("a symbol is ASCII")),
        _ => {}
    }
    let count = number(&mut inner, width);
    let element = (constructor >= 0xe0).then(|| take(&mut inner, 1)[0]);
    let item = |_| match element {
        Some(element) => contents(element, &mut inner),
        None => value(&mut inner),
    };
    let items: Vec<_> = (0..count).map(item).collect();
    assert!(inner.is_empty(), "a size matches its items");
    match constructor & 0xef {
        0xc0 => Node::List(items),
        0xc1 => {
            let pairs: Vec<_> = items.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect();
            for (index, (key, _)) in pairs.iter().enumerate().filter(|(_, (key, _))| *key != Node::Binary) {
                assert!(pairs[..index].iter().all(|(earlier, _)| earlier != key), "the key {key:?} is repeated");
            }
            Node::Map(pairs)
        }
        _ => Node::Array(items),
    }
}

/// Checks that each field is null or has a type of its letter: `b`oolean, u`B`yte, u`i`nt, `t`imestamp, `s`tring,
/// s`y`mbol, binary (`x`) or `m`essage ID.
fn check_fields(fields: &[Node<'_>], types: &str) {
    assert!(fields.len() <= types.len());
    for (field, expected) in fields.iter().zip(types.chars()) {
        let letters = match field {
            Node::Simple(0x40, _) => continue,
            Node::Simple(0x41 | 0x42 | 0x56, _) => "b",
            Node::Simple(0x50, _) => "B",
            Node::Simple(0x43 | 0x52 | 0x70, _) => "i",
            Node::Simple(0x83, _) => "t",
            Node::Simple(0x44 | 0x53 | 0x80 | 0x98, _) => "m",
            Node::String(_) => "sm",
            Node::Symbol(_) => "y",
            Node::Binary => "xm",
            _ => "",
        };
        assert!(letters.contains(expected), "{field:?} is not of type {expected}");
    }
}

pub(super) fn check_message(mut payload: &[u8]) {
    let mut codes = Vec::new();
    while !payload.is_empty() {
        let Node::Described(section) = value(&mut payload) else { panic!("a section is described") };
        let (Node::Simple(0x53, &[code]), contents) = *section else { panic!("a section has a code") };
        match (code, contents) {
            (0x70, Node::List(fields)) => check_fields(&fields, "bBibi"),
            (0x73, Node::List(fields)) => check_fields(&fields, "mxsssmyyttsis"),
            (0x72 | 0x78, Node::Map(pairs)) => assert!(pairs.iter().all(|(key, _)| matches!(key, Node::Symbol(_)))),
            (0x74, Node::Map(pairs)) => {
                let is_simple = |value: &Node<'_>| !matches!(value, Node::List(_) | Node::Map(_) | Node::Array(_));
                assert!(pairs.iter().all(|(key, value)| matches!(key, Node::String(_)) && is_simple(value)));
            }
            (0x75, Node::Binary) | (0x76, Node::List(_)) | (0x77, _) => {}
            other => panic!("invalid section {other:?}"),
        }
        codes.push(code);
    }
    codes.dedup_by(|later, earlier| later == earlier && matches!(later, 0x75 | 0x76));
    assert!(codes.is_sorted_by(|one, next| one < next), "sections are in order: {codes:x?}");
    assert_eq!(codes.iter().filter(|code| (0x75..=0x77).contains(*code)).count(), 1, "one kind of body: {codes:x?}");
}
