//! Lists the files of the management page for `src/page.rs`, and compresses them.

use std::collections::hash_map::DefaultHasher;
use std::ffi::OsStr;
use std::fmt::Write as _;
use std::hash::{Hash, Hasher};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::{env, fs};

use flate2::Compression;
use flate2::write::GzEncoder;

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=page");
    // Cargo runs this in the crate's directory.
    let directory = Path::new("page");
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or(io::ErrorKind::NotFound)?);
    let mut files = Vec::new();
    find(directory, &mut files)?;
    files.sort();
    let mut contents = files.iter().map(fs::read).collect::<io::Result<Vec<_>>>()?;
    let mut version = DefaultHasher::new();
    contents.hash(&mut version);
    let version = format!("{:016x}", version.finish());
    let mut list = format!("const VERSION: &str = {version:?};\npub(super) const FILES: &[File] = &[\n");
    for (nth, (file, plain)) in files.iter().zip(&mut contents).enumerate() {
        if file.ends_with("index.html") {
            // It names the others by their version, so that a browser need not ask whether they have changed.
            let text = String::from_utf8_lossy(plain).replace("\"page/", &format!("\"page/{version}/"));
            *plain = text.into_bytes();
        }
        let mut zipped = GzEncoder::new(Vec::new(), Compression::best());
        zipped.write_all(plain)?;
        // Builds of several checkouts may share one target directory, so the list names files beside it.
        let plain_at = format!("{nth}.plain");
        let zipped_at = format!("{nth}.gz");
        fs::write(out.join(&plain_at), &*plain)?;
        fs::write(out.join(&zipped_at), zipped.finish()?)?;
        let mut tag = DefaultHasher::new();
        plain.hash(&mut tag);
        let path = format!("/page/{}", file.strip_prefix(directory).map_err(io::Error::other)?.display());
        let tag = format!("\"{:016x}\"", tag.finish());
        let media = media(file)?;
        writeln!(
            list,
            "File {{ path: {path:?}, media: {media:?}, tag: {tag:?}, plain: include_bytes!({plain_at:?}), zipped: include_bytes!({zipped_at:?}) }},",
        )
        .map_err(io::Error::other)?;
    }
    list.push_str("];\n");
    fs::write(out.join("page.rs"), list)
}

fn find(directory: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        match path.is_dir() {
            true => find(&path, files)?,
            false => files.push(path),
        }
    }
    Ok(())
}

fn media(file: &Path) -> io::Result<&'static str> {
    match file.extension().and_then(OsStr::to_str) {
        Some("html") => Ok("text/html; charset=utf-8"),
        Some("css") => Ok("text/css; charset=utf-8"),
        Some("js") => Ok("text/javascript; charset=utf-8"),
        Some("svg") => Ok("image/svg+xml"),
        _ => Err(io::Error::other(format!("the page has no files of this kind: {}", file.display()))),
    }
}
