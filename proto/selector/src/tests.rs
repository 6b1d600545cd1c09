use super::*;
use crate::Dialect::{Jms, Sql};

fn text(text: &str) -> Value {
    Value::Bytes(text.to_owned().into())
}

fn field(field: &Field) -> Value {
    match field {
        Field::Priority => Value::Integer(7),
        Field::Subject | Field::JmsType => text("order"),
        Field::GroupId => text("it's 50%"),
        Field::CreationTime => Value::Integer(900),
        Field::Property(name) => match name.as_str() {
            "n" => Value::Integer(7),
            "x" => Value::Float(2.5),
            "s" | "odd-[name]" => text("grün"),
            "yes" => Value::Bool(true),
            "raw" => Value::Bytes(vec![0xff, 1].into()),
            "long" => text(&"a".repeat(10_000)),
            _ => Value::Null,
        },
        _ => Value::Null,
    }
}

fn matches(dialect: Dialect, source: &str) -> bool {
    let selector = Selector::parse(dialect, source).map_err(|error| format!("{source}: {error}")).unwrap();
    selector.matches(&selector.fields().iter().map(field).collect::<Vec<_>>(), 1_000)
}

/// Checks conditions that are true, false and unknown, separated by semicolons.
fn check(dialect: Dialect, [true_, false_, unknown]: [&str; 3]) {
    for (sources, expected) in [(true_, (true, false)), (false_, (false, true)), (unknown, (false, false))] {
        for source in sources.split(';') {
            assert_eq!((matches(dialect, source), matches(dialect, &format!("NOT ({source})"))), expected, "{source}");
        }
    }
}

#[test]
fn both_dialects_use_three_valued_logic() {
    let cases = [
        "n = 7; n = 7.0; x > 2; n != 8; yes; yes = TRUE; none IS NULL; n is not null; none = 1 OR yes;
         n BETWEEN 7 AND 8 AND yes; n NOT BETWEEN 1 AND 6; s IN ('a', 'grün'); s NOT IN ('a'); 1 + 2 * 3 = n;
         (1 + 2) * 3 = 9; 10 - 2 - 1 = n; -n = -7; n % 4 = 3; .5e1 = 5.; 25E-1 = x; s > 'g'; yes OR yes AND FALSE;
         s LIKE 'gr_n'; s LIKE '%ü%'; s LIKE '%'; 'a%' LIKE 'a!%' ESCAPE '!'; 'abab' LIKE '%ab'; 'it''s' LIKE 'it_s'",
        "n = '7'; s > 1; yes > FALSE; none = 1 AND FALSE; NOT yes OR FALSE; s LIKE 'gr__n'; s LIKE 'GRÜN'; '' LIKE '_';
         'ab' LIKE 'a!%' ESCAPE '!'; 'aba' LIKE '%ab'; n IN ('7')",
        "none; n; none = none; none <> 1; none + 1 > 0; none IN ('a'); none LIKE '%'; n LIKE '7'; none = 1 AND yes;
         none = 1 OR FALSE; n / 0 = 1; s + 1 = 1; none BETWEEN 1 AND 2;
         99999999999999999999999999999999999999 * 9 > 0",
    ];
    check(Jms, cases);
    check(Sql, cases);
}

#[test]
fn the_dialects_differ_in_names_literals_and_division() {
    let jms = r#"n / 2 = 3; 0x1F = 31; 010 = 8; 7L = n; 2.5f = x; 25e-1D = x; "odd-[name]" = s; JMSPriority = 7;
                 JMSType = 'order'; JMSTimestamp = 900; JMSXGroupID LIKE 'it%'"#;
    check(Jms, [jms, "n <> 'a'", "JMSCorrelationID = 'a'"]);
    let sql = r#"n / 2 = 3.5; raw = 0xFF01; 010 = 10; s = "grün"; [odd-[[name]]] = s; n <> 'a'; h.priority = 7;
                 properties.subject = 'order'; a.n = 7; p.creation_time = UTC() - 100; p.[group-id] LIKE 'it%'"#;
    check(Sql, [sql, "p.subject = s", "JMSPriority = 7"]);
}

#[test]
fn errors_name_the_cause_and_the_position() {
    for (dialect, source, message) in [
        (Jms, "", "expected a value at position 0"),
        (Jms, "a = ", "expected a value at position 4"),
        (Jms, "a = 'b", "missing closing ' at position 4"),
        (Jms, "a # 1", "unexpected character '#' at position 2"),
        (Jms, "a = 1 b", "expected an operator at position 6"),
        (Jms, "a = 09", "invalid number at position 4"),
        (Jms, "a = NULL", "expected a value at position 4"),
        (Jms, "a AND 1 + 1", "expected a condition at position 6"),
        (Jms, "(a", "expected ) at position 2"),
        (Jms, "a NOT 1", "expected BETWEEN, IN or LIKE at position 6"),
        (Jms, "a LIKE 'b' ESCAPE 'cd'", "expected one escape character at position 18"),
        (Jms, "a LIKE '!' ESCAPE '!'", "expected a character after the escape character at position 7"),
        (Jms, "JMSRedelivered", "unsupported field 'JMSRedelivered' at position 0"),
        (Sql, "a = 0xF", "invalid number at position 4"),
        (Sql, "h.ttl > 1", "unsupported field 'h.ttl' at position 0"),
    ] {
        assert_eq!(Selector::parse(dialect, source).unwrap_err().to_string(), message, "{source}");
    }
}

#[test]
fn limits_bound_parsing_and_evaluation() {
    let problem = |source: String| Selector::parse(Jms, &source).err().map(|error| error.problem);
    let nested = |depth| format!("{}a{}", "(".repeat(depth), ")".repeat(depth));
    assert_eq!([MAX_DEPTH, MAX_DEPTH + 1].map(nested).map(problem), [None, Some(Problem::TooDeep(MAX_DEPTH))]);
    assert_eq!(problem("NOT ".repeat(100)), Some(Problem::TooDeep(MAX_DEPTH)));
    assert_eq!(problem("-".repeat(100)), Some(Problem::TooDeep(MAX_DEPTH)));
    assert_eq!(problem("a OR ".repeat(MAX_TOKENS / 2) + "a"), Some(Problem::TooManyTokens));
    assert_eq!(problem(format!("a = '{}'", "b".repeat(MAX_LENGTH))), Some(Problem::TooLong(MAX_LENGTH)));
    let half = (Sql, "a OR ".repeat(MAX_TOKENS / 4) + "a");
    assert_eq!(Selector::try_from(vec![half; 2]).unwrap_err().problem, Problem::TooManyTokens);
    let costly = format!("long LIKE '%{}b'", "a".repeat(100));
    check(Jms, [&format!("long LIKE '{}'", "%_".repeat(2_000)), "long LIKE '%b%'", &costly]);
}

#[test]
fn like_agrees_with_its_definition_on_all_short_inputs() {
    fn defined(pattern: &[char], text: &[char]) -> bool {
        match pattern.split_first() {
            None => text.is_empty(),
            Some(('%', rest)) => (0..=text.len()).any(|skipped| defined(rest, &text[skipped..])),
            Some((first, rest)) => {
                text.first().is_some_and(|it| it == first || *first == '_') && defined(rest, &text[1..])
            }
        }
    }
    let words = |letters: &'static [char]| {
        let word = move |length, number: usize| -> Vec<char> {
            (0..length).map(|place| letters[number / letters.len().pow(place) % letters.len()]).collect()
        };
        (0..5).flat_map(move |length| (0..letters.len().pow(length)).map(move |number| word(length, number)))
    };
    for pattern in words(&['a', 'é', '%', '_']) {
        let compiled = like::Pattern::new(&String::from_iter(&pattern), None).unwrap();
        for text in words(&['a', 'é']) {
            let result = compiled.matches(String::from_iter(&text).as_bytes(), &mut 1_000);
            assert_eq!(result, Some(defined(&pattern, &text)), "{pattern:?} {text:?}");
        }
    }
}

#[test]
fn property_filters_become_sql() {
    let holds = |section, entries: &[(&str, Value)]| matches(Sql, &property_filter(section, entries).unwrap());
    for (value, expected) in [("it's 50%", true), ("&p:it'", true), ("&s:0%", true), ("&s:5%", false), ("&&", false)] {
        assert_eq!(holds(Section::Properties, &[("group-id", text(value))]), expected, "{value}");
    }
    let own = ["n", "x", "odd-[name]", "yes", "raw"].map(|name| (name, field(&Field::Property(name.to_owned()))));
    assert!(holds(Section::ApplicationProperties, &own));
    assert!(holds(Section::ApplicationProperties, &[("n", Value::Null)]));
    assert!(!holds(Section::ApplicationProperties, &[("n", Value::Integer(7)), ("x", Value::Float(-2.5))]));
    for entries in [&[][..], &[("colour", Value::Null)], &[("to", text("&x"))], &vec![("to", Value::Null); 17]] {
        assert!(property_filter(Section::Properties, entries).is_err(), "{entries:?}");
    }
}
