//! The file with the cluster's secret, and the keys that are derived from it.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::num::NonZeroU32;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

use ring::hkdf::{HKDF_SHA256, KeyType, Prk, Salt};
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use ring::rand::{SecureRandom, SystemRandom};

use crate::strength::is_guessable;

/// The minimum length of a secret, in characters.
const MIN_LENGTH: usize = 32;
/// How many secrets a file may have. Two are needed while one replaces the other.
const MAX_SECRETS: usize = 4;
/// Separates Warren's keys from other uses of the same secret.
const SALT: &[u8] = b"warren cluster secret 1";
/// The prefix of a secret whose key is stretched. Others cannot be, because releases up to 0.4.0 must derive the same keys.
const STRETCHED: &str = "pbkdf2:";
/// The work for one guess of a stretched secret, as OWASP recommends it for PBKDF2-HMAC-SHA-256.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).unwrap();

/// A secret that the nodes of a cluster share.
pub(crate) struct Secret {
    key: Prk,
    pub(crate) is_guessable: bool,
}

impl Secret {
    pub(crate) fn new(text: &str) -> Self {
        let salt = Salt::new(HKDF_SHA256, SALT);
        let Some(phrase) = text.strip_prefix(STRETCHED) else {
            return Self { key: salt.extract(text.as_bytes()), is_guessable: is_guessable(text) };
        };
        let mut stretched = [0; 32];
        pbkdf2::derive(PBKDF2_HMAC_SHA256, ITERATIONS, SALT, phrase.as_bytes(), &mut stretched);
        Self { key: salt.extract(&stretched), is_guessable: is_guessable(phrase) }
    }

    /// Derives a key for a purpose. `whose` distinguishes the keys of one purpose.
    pub(crate) fn key(&self, purpose: &str, whose: &[u8]) -> [u8; 32] {
        let mut key = [0; 32];
        let info = [purpose.as_bytes(), whose];
        let expanded = self.key.expand(&info, Length(key.len())).and_then(|made| made.fill(&mut key));
        // HKDF fails only for keys that are 255 times as long as a hash.
        assert!(expanded.is_ok(), "invariant violated: keys are derived from the secret");
        key
    }
}

struct Length(usize);

impl KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

/// Reads the secrets in a file, one per line. Empty lines and lines that start with `#` are ignored.
pub(crate) fn read(file: &Path) -> io::Result<Vec<Secret>> {
    let named = |reason: String| io::Error::new(io::ErrorKind::InvalidInput, format!("{}: {reason}", file.display()));
    let text = std::fs::read_to_string(file).map_err(|error| named(error.to_string()))?;
    let lines = text.lines().enumerate().map(|(number, line)| (number + 1, line.trim()));
    let entries: Vec<(usize, &str)> = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).collect();
    if entries.is_empty() {
        return Err(named("the file contains no secret; generate one with `warren secret`".to_owned()));
    }
    if entries.len() > MAX_SECRETS {
        return Err(named(format!("the file contains {} secrets, expected at most {MAX_SECRETS}", entries.len())));
    }
    let mut lengths =
        entries.iter().map(|(line, secret)| (line, secret.strip_prefix(STRETCHED).unwrap_or(secret).chars().count()));
    if let Some((line, found)) = lengths.find(|(_, length)| *length < MIN_LENGTH) {
        return Err(named(format!(
            "line {line} has {found} characters, expected a random secret of at least {MIN_LENGTH}; generate \
             one with `warren secret`"
        )));
    }
    if std::fs::metadata(file).is_ok_and(|file| file.permissions().mode() & 0o004 != 0) {
        tracing::warn!(file = %file.display(), "the cluster secret is readable by other local users");
    }
    Ok(entries.into_iter().map(|(_, text)| Secret::new(text)).collect())
}

/// Makes a new random secret of 64 characters.
///
/// # Errors
/// If the system gives no random numbers.
pub fn draw() -> io::Result<String> {
    let mut random = [0; 32];
    SystemRandom::new()
        .fill(&mut random)
        .map_err(|_| io::Error::other("the system's random number generator failed"))?;
    Ok(random.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Writes a secret to a new file that only its owner and the group of `group_of` can read, so that a
/// node that runs as a member of that group can read it too.
///
/// # Errors
/// The file exists already, or cannot be written.
pub fn write_secret(file: &Path, secret: &str, group_of: &Path) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o640).open(file)?;
    // Without the permission to change it, the file keeps the caller's group.
    let _ = fchown(&file, None, group_of.metadata().ok().map(|metadata| metadata.gid()));
    writeln!(file, "{}", secret.trim())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn complaint(text: &str) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        let error = read(file.path()).err().unwrap().to_string();
        error.replace(&file.path().display().to_string(), "FILE")
    }

    #[test]
    fn a_file_has_secrets_of_enough_length() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), format!("# new\n{}\n\n  {}\n", draw().unwrap(), draw().unwrap())).unwrap();
        assert_eq!(read(file.path()).unwrap().len(), 2);
        assert!(complaint("# only this\n").starts_with("FILE: the file contains no secret"));
        assert!(complaint("\nwarren\n").starts_with("FILE: line 2 has 6 characters, expected"));
        assert!(
            complaint(&format!("{}\n", draw().unwrap()).repeat(5)).starts_with("FILE: the file contains 5 secrets")
        );
        assert!(read(Path::new("/nowhere/secret")).err().unwrap().to_string().starts_with("/nowhere/secret: No such"));
    }

    /// The expected values were computed with Python's `hashlib`. Nodes of all releases must agree on them.
    #[test]
    fn only_a_secret_with_the_prefix_is_stretched() {
        let start = |text| u64::from_be_bytes(*Secret::new(text).key("x", b"1").first_chunk().unwrap());
        assert_eq!([start("a"), start("pbkdf2:a")], [0x2ade_bb84_07e4_098b, 0xb7f4_3dd0_7abe_1600]);
        assert!(complaint(&format!("pbkdf2:{}", &draw().unwrap()[..31])).starts_with("FILE: line 1 has 31 characters"));
    }

    #[test]
    fn keys_differ_by_secret_purpose_and_owner() {
        let secret = Secret::new("a");
        let keys =
            [secret.key("x", b"1"), secret.key("x", b"2"), secret.key("y", b"1"), Secret::new("b").key("x", b"1")];
        assert!(keys.iter().all(|key| keys.iter().filter(|other| *other == key).count() == 1));
        assert_eq!(secret.key("x", b"1"), Secret::new("a").key("x", b"1"));
    }
}
