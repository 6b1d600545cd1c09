"""Tests the checks of `make dist` that only a build of an hour would otherwise reach."""

import os
import subprocess

from tests.suites.scheduler import ROOT

CRATES = [line for line in (ROOT / "deploy/pgo/crates").read_text().splitlines() if not line.startswith("#")]


def check_profile(functions: list[str]) -> subprocess.CompletedProcess:
    return subprocess.run([ROOT / "deploy/pgo/check.sh"], input="\n".join(functions), check=False, capture_output=True, text=True)


def test_a_profile_must_cover_every_crate_on_the_path_of_a_message():
    functions = {crate: f"_ZN{len(crate)}{crate}4pump17h0123456789abcdefE" for crate in CRATES}
    functions["warren_allocator"] = "_RNvCs0_7___rustc12___rust_alloc"
    functions["warren_shard"] = "_ZN60_$LT$warren_shard..Shard$u20$as$u20$core..ops..drop..Drop$GT$4dropE"
    assert check_profile(list(functions.values())).returncode == 0
    # The name of the first is a prefix of another crate's.
    for crate in "warren_queue", "warren_allocator", "warren_shard":
        ended = check_profile([function for name, function in functions.items() if name != crate])
        assert ended.returncode == 1
        assert f"no function of {crate}:" in ended.stderr


def test_a_program_must_not_contain_a_directory_of_its_build(tmp_path):
    environment = os.environ | {"CARGO_HOME": "/home/builder/.cargo", "CARGO_TARGET_DIR": "/builds/target"}
    program = tmp_path / "program"
    for path, status in ("/cargo/tokio/lib.rs", 0), ("/home/builder/.cargo/registry/tokio/lib.rs", 1), ("/builds/target/out.rs", 1):
        # Rust's strings have no terminator, so a path may directly follow other text.
        program.write_bytes(b"\x7fELF\0\xff\xfetext" + path.encode() + b"\0")
        ended = subprocess.run([ROOT / "deploy/release/check_paths.sh", program], env=environment, check=False, capture_output=True)
        assert ended.returncode == status, path
