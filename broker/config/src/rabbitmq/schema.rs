//! The keys that RabbitMQ 3.10, 4.2 and 4.3 accept, to distinguish a misspelled key from an unsupported one.

/// Each line is a parent key, a colon, and last segments. `$` stands for any one segment.
const KEYS: &str = include_str!("keys.txt");

/// All keys.
pub(super) fn keys() -> impl Iterator<Item = String> {
    let lines = KEYS.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(':'));
    lines.flat_map(|(parent, leaves)| {
        leaves.split_whitespace().map(move |leaf| format!("{parent}.{leaf}").trim_start_matches('.').to_owned())
    })
}

/// The schema's keys, with each `$` replaced by the segment that `key` has in that position.
fn candidates(key: &str) -> impl Iterator<Item = String> {
    let segments: Vec<&str> = key.split('.').collect();
    keys().map(move |known| {
        let own = |(index, segment)| if segment == "$" { segments.get(index).copied().unwrap_or("1") } else { segment };
        known.split('.').enumerate().map(own).collect::<Vec<_>>().join(".")
    })
}

pub(super) fn is_known(key: &str) -> bool {
    let key = key.replace("\\.", "_");
    candidates(&key).any(|known| known == key)
}

/// The known key that is most similar, if any is close.
pub(super) fn suggestion(key: &str) -> Option<String> {
    // Longer keys are close to none, and comparing them takes quadratic time.
    let key = Some(key.to_ascii_lowercase()).filter(|key| key.len() <= 128)?;
    let (edits, closest) = candidates(&key).map(|known| (distance(&key, &known), known)).min()?;
    let below = || keys().find(|known| known.starts_with(&format!("{key}."))).map(|known| known.replace('$', "1"));
    (edits <= 2.max(key.len() / 5)).then_some(closest).or_else(below)
}

/// The Levenshtein distance.
fn distance(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.bytes().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], i + 1);
        for (j, y) in b.bytes().enumerate() {
            let edits = (diagonal + usize::from(x != y)).min(row[j] + 1).min(row[j + 1] + 1);
            diagonal = std::mem::replace(&mut row[j + 1], edits);
        }
    }
    row[b.len()]
}
