"""Encodes requests and decodes responses of any version, as dictionaries.

The layouts are read from the declarations in proto/kafka. Kafka's responses are decoded with them too, so a wrong
declaration fails the comparison.
"""

import gzip
import io
import pathlib
import re
import struct
from typing import NamedTuple

from tests.kafka import wire

SOURCES = pathlib.Path(__file__).resolve().parents[3] / "proto/kafka/src"
ERRORS = {int(code): name for name, code in re.findall(r"(\w+): Self = Self\((.+)\)", (SOURCES / "error_code.rs").read_text())}
NUMBERS = {"bool": "?", "i8": "b", "i16": "h", "u16": "H", "i32": "i", "i64": "q", "f64": "d", "ErrorCode": "h", "Uuid": "16s"}
DEFAULTS = {"true": True, "i32::MAX": 2**31 - 1}
EMPTY = {"String": "", "Bytes": b"", "Vec": [], "Option": None, "Uuid": bytes(16)}


class Field(NamedTuple):
    name: str
    type: str
    versions: range
    tag: str
    default: str


class Api(NamedTuple):
    module: str
    key: int
    versions: range
    first_flexible: int


def versions_of(text: str) -> range:
    first, _, last = (text or "0..").partition("..")
    return range(int(first), int(last[1:]) + 1 if last else 100)


def read_declarations() -> tuple[dict, dict]:
    """The APIs by name, and the module and fields of each structure by the module that uses it and its name there."""
    apis = {}
    structures = {}
    imports = {}
    text = re.sub(r"//.*", "", "".join(path.read_text() for path in sorted(SOURCES.glob("messages/*.rs"))))
    for module, body in re.findall(r"^pub mod (\w+) \{(.*?)^\}", text, re.DOTALL | re.MULTILINE):
        for name, key, versions, flexible in re.findall(r"api!\((\w+) = (\d+), versions ([\d.=]+)(?:, flexible (\d+))?", body):
            apis[name] = Api(module, int(key), versions_of(versions), int(flexible or 100))
        for origin, names in re.findall(r"use (?:super|crate::messages)::(\w+)::(.+);", body):
            imports |= {(module, alias or name): (origin, name) for name, alias in re.findall(r"(\w+)(?: as (\w+))?", names)}
        for name, fields in re.findall(r"(\w+) \{([^{}]*)\}", body.partition("message! {")[2]):
            found = re.findall(r"(\w+): ([\w<>]+)(?: \[([\d.=]+)(?:, tag (\d+))?\])?(?: = ([^,\s]+))?", fields)
            structures[module, name] = module, [Field(*it[:2], versions_of(it[2]), *it[3:]) for it in found]
    return apis, structures | {name: structures[origin] for name, origin in imports.items() if origin in structures}


APIS, STRUCTURES = read_declarations()


def unsigned(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + unsigned(number >> 7)


class Input(io.BytesIO):
    def numbers(self, layout: str) -> tuple:
        return struct.unpack(f">{layout}", self.read(struct.calcsize(f">{layout}")))

    def unsigned(self) -> int:
        (byte,) = self.numbers("B")
        return byte if byte < 0x80 else byte & 0x7F | self.unsigned() << 7

    def signed(self) -> int:
        number = self.unsigned()
        return number >> 1 ^ -(number & 1)

    def text(self) -> str | None:
        length = self.signed()
        return None if length < 0 else self.read(length).decode("latin-1")


class Codec:
    """One version of one API."""

    def __init__(self, name: str, version: int):
        self.api = APIS[name]
        self.version = version
        self.is_flexible = version >= self.api.first_flexible

    def request(self, fields: dict) -> bytes:
        """A frame without its length. Fields that the version lacks are left out."""
        header = struct.pack(">hhi", self.api.key, self.version, 1) + wire.string("differential") + b"\0" * self.is_flexible
        return header + self.encode(self.api.module, "Request", fields)

    def response(self, frame: bytes) -> dict:
        source = Input(frame[4:])
        if self.is_flexible and self.api.module != "api_versions":
            self.tagged_fields(source)
        response = self.decode(self.api.module, "Response", source)
        assert not source.read(), f"the response is longer than its declaration: {response}"
        return response

    def encode(self, module: str, kind: str, value) -> bytes:
        outer, _, inner = kind.removesuffix(">").partition("<")
        if kind in NUMBERS:
            return struct.pack(f">{NUMBERS[kind]}", value)
        if outer == "Option":
            return self.length(inner, -1) if value is None else self.encode(module, inner, value)
        if outer == "Nullable":
            return b"\xff" if value is None else b"\1" + self.encode(module, inner, value)
        if outer == "Vec":
            return self.length(kind, len(value)) + b"".join(self.encode(module, inner, item) for item in value)
        if kind in ("String", "Bytes"):
            data = value.encode() if kind == "String" else value
            return self.length(kind, len(data)) + data
        module, fields = STRUCTURES[module, kind]
        assert set(value) <= {field.name for field in fields}, f"{module}::{kind} lacks a field of {value}"
        present = (field for field in fields if self.version in field.versions and not field.tag)
        encoded = (self.encode(module, it.type, value[it.name] if it.name in value else default(it)) for it in present)
        return b"".join(encoded) + b"\0" * self.is_flexible

    def length(self, kind: str, length: int) -> bytes:
        return unsigned(length + 1) if self.is_flexible else struct.pack(">h" if kind == "String" else ">i", length)

    def decode(self, module: str, kind: str, source: Input):
        outer, _, inner = kind.removesuffix(">").partition("<")
        if kind in NUMBERS:
            (number,) = source.numbers(NUMBERS[kind])
            return ERRORS.get(number, f"error {number}") if kind == "ErrorCode" else number
        if outer == "Option":
            return self.decode(module, inner, source)
        if outer == "Nullable":
            return self.decode(module, inner, source) if source.numbers("b")[0] >= 0 else None
        if outer in ("Vec", "String", "Bytes", "Records"):
            length = source.unsigned() - 1 if self.is_flexible else source.numbers("h" if kind == "String" else "i")[0]
            if length < 0:
                return None
            if outer == "Vec":
                return [self.decode(module, inner, source) for _ in range(length)]
            return {"String": bytes.decode, "Bytes": bytes.hex, "Records": batches}[kind](source.read(length))
        module, fields = STRUCTURES[module, kind]
        fields = [field for field in fields if self.version in field.versions]
        value = {it.name: self.decode(module, it.type, source) for it in fields if not it.tag}
        tagged = self.tagged_fields(source) if self.is_flexible else {}
        return value | {it.name: self.decode(module, it.type, tagged[it.tag]) for it in fields if it.tag in tagged}

    @staticmethod
    def tagged_fields(source: Input) -> dict[str, Input]:
        return {str(source.unsigned()): Input(source.read(source.unsigned())) for _ in range(source.unsigned())}


def default(field: Field):
    if field.default:
        return DEFAULTS.get(field.default) or int(field.default)
    return EMPTY.get(field.type.partition("<")[0], 0)


def batches(data: bytes) -> list[dict]:
    """The complete batches of a fetch response. Kafka may end it with a part of the next batch."""
    found = []
    while len(data) >= 12 and len(data) >= (size := 12 + int.from_bytes(data[8:12])):
        source = Input(data[:size])
        base, _, epoch, _, checksum, attributes, last, first_time, max_time, *producer, count = source.numbers("qiibIhiqqqhii")
        assert checksum == wire.crc32c(data[21:size]), f"the batch at offset {base} has a wrong checksum"
        source = Input(gzip.decompress(source.read())) if attributes & 7 == 1 else source
        records = []
        for _ in range(count):
            source.signed(), source.read(1)
            time = first_time + source.signed()
            offset = base + source.signed()
            key = source.text()
            value = source.text()
            headers = [[source.text(), source.text()] for _ in range(source.signed())]
            # With the attribute 8, the time of the append replaces the records' own.
            records.append({"offset": offset, "timestamp": max_time if attributes & 8 else time, "key": key, "value": value,
                            "headers": headers})
        found.append(dict(zip(("producer_id", "producer_epoch", "base_sequence"), producer, strict=True)) | {
            "base_offset": base, "last_offset": base + last, "leader_epoch": epoch, "attributes": attributes,
            "max_timestamp": max_time, "records": records})
        data = data[size:]
    return found
