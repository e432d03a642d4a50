"""Cross-compiles the 32-bit ARM wheels that nobody publishes. This needs neither root nor emulation.

Each wheel is the package's published x86_64 wheel, with its extension module compiled again from the source package.
The code is for the ARM1176 of the Pi 1 and Zero, so it runs on every Pi. Debian's gcc cannot produce that, because its
start files are ARMv7. The compiler is `zig cc`, which takes 440 MB and is deleted afterwards.
"""

from __future__ import annotations

import re
import shutil
import struct
import zipfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from install_release import Refused, Requirement
from wheelhouse import LOCKS, MAX_GLIBC, SUITES, ZIP_EPOCH, BuildTarget, Wheelhouse, read_lock_file, run


class Extension(NamedTuple):
    """A package's extension module: the patterns of its C files, and its compiler options."""

    sources: tuple[str, ...]
    options: tuple[str, ...] = ()


# These repeat what the packages' own build files do, which cannot cross-compile.
EXTENSIONS: Final = {
    "argon2-cffi-bindings": Extension(
        (
            "src/_argon2_cffi_bindings/_ffi.c",
            *(f"extras/libargon2/src/{name}.c" for name in ("argon2", "blake2/*", "core", "encoding", "ref", "thread")),
        ),
        ("-I{source}/extras/libargon2/include", "-DPy_LIMITED_API=0x030A0000"),
    ),
    "cffi": Extension(
        ("src/c/_cffi_backend.c",), ("-DFFI_BUILDING", "-DUSE__THREAD", "-DHAVE_SYNC_SYNCHRONIZE", "-lffi")
    ),
    "msgspec": Extension(("src/msgspec/_core.c",), ("-lm",)),
    "psutil": Extension(
        ("psutil/_psutil_linux.c", *(f"psutil/arch/{name}/*.c" for name in ("all", "posix", "linux"))),
        (
            *("-DPSUTIL_POSIX", "-DPSUTIL_LINUX", "-DPSUTIL_VERSION={digits}", "-DPSUTIL_SIZEOF_PID_T=4"),
            "-DPy_LIMITED_API=0x03060000",
        ),
    ),
    # PyYAML works without its extension.
    "pyyaml": Extension(()),
}
_OPTIONS: Final = ("-mcpu=arm1176jzf_s", "-O2", "-DNDEBUG", "-fwrapv", "-s", "-shared", "-fPIC")
_MIRROR: Final = "http://deb.debian.org/debian"
_KEYRING: Final = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
# ARM build attributes, as `readelf -A` shows them: each tag's name and number, and the values that an ARM1176 with
# Raspberry Pi OS can run. A missing tag means 0.
ARMV6_ATTRIBUTES: Final = {
    ("CPU_arch", 6): (6, 7, 9),
    ("THUMB_ISA_use", 9): (0, 1),
    ("FP_arch", 10): (0, 1, 2),
    ("Advanced_SIMD_arch", 12): (0,),
    ("ABI_VFP_args", 28): (1,),
}
_SHT_ARM_ATTRIBUTES: Final = 0x70000003
_TEXT_TAGS: Final = (4, 5, 67)


class CrossCompiler:
    """Compiles wheels for a Debian architecture. It keeps its tools in `folder`, which the caller deletes."""

    def __init__(self, wheelhouse: Wheelhouse, folder: Path, arch: str = "armhf") -> None:
        self._wheelhouse, self._folder, self._arch = wheelhouse, folder, arch
        self._abi = "gnueabihf" if arch == "armhf" else "gnueabi"

    def compile(self, target: BuildTarget, package: Requirement, archive: Path) -> Path:
        """Return the wheel of `package`, whose source is in `archive`."""
        if package.name not in EXTENSIONS:
            raise Refused(f"{package.name} has no wheel for {target}: add it to EXTENSIONS in {__file__}")
        self._wheelhouse.echo(f"{target}: compiling {package.name} {package.version}")
        work = self._folder / f"{package.name}-{target}"
        tree = self._unpack_template(target, package, work / "wheel")
        (module,) = tree.rglob("*.so")
        module.unlink()
        if (extension := EXTENSIONS[package.name]).sources:
            run(["tar", "--no-same-owner", "-xf", archive, "-C", work], f"unpacking {archive.name}")
            source = work / archive.name.removesuffix(".tar.gz")
            files = [file for pattern in extension.sources for file in sorted(source.glob(pattern))]
            values = {"source": source, "digits": package.version.replace(".", "")}
            output = module.with_name(module.name.replace("x86_64-linux-gnu", f"arm-linux-{self._abi}"))
            self._cc(target.python, *files, *(option.format(**values) for option in extension.options), "-o", output)
        pack = [self._wheelhouse.tools, "-m", "wheel", "pack", "--dest-dir", work, tree]
        run(pack, f"packing {package.name}", SOURCE_DATE_EPOCH=str(ZIP_EPOCH))
        (wheel,) = work.glob("*.whl")
        return wheel

    def _unpack_template(self, target: BuildTarget, package: Requirement, tree: Path) -> Path:
        """Unpack the package's x86_64 wheel into `tree`, and label it as a wheel for 32-bit ARM."""
        other = target._replace(platform="x86_64")
        wanted = [locked for locked in read_lock_file(other.lock) if locked.name == package.name]
        (template,) = self._wheelhouse.fetch(other, wanted).values()
        with zipfile.ZipFile(template) as wheel:
            wheel.extractall(tree)
        (metadata,) = tree.glob("*.dist-info/WHEEL")
        metadata.write_text(re.sub(r"(?m)^(Tag: .*-).*$", r"\1linux_armv6l\n\1linux_armv7l", metadata.read_text()))
        for path in tree.rglob("*"):
            path.chmod(0o755 if path.is_dir() else 0o644)
        return tree

    def _cc(self, python: str, *arguments: object) -> None:
        root, compiler = self._debian_files(python), self._folder / "compiler"
        if not compiler.exists():
            self._wheelhouse.echo("fetching the compiler")
            install = ("install", "-q", "--no-compile", "--require-hashes", "--target", compiler)
            options = ("--only-binary=:all:", "-r", LOCKS / "compile.txt")
            # Keep the files out of /tmp, which is a small RAM disk on Debian 13.
            self._wheelhouse.pip(*install, *options, description="fetching the compiler", TMPDIR=str(self._folder))
        include, triplet = root / "usr/include", f"arm-linux-{self._abi}"
        command = [
            *(compiler / "ziglang/zig", "cc", "-target", f"{triplet}.2.{MAX_GLIBC}", *_OPTIONS),
            *(f"-I{include}/python{python}", f"-I{include}", f"-I{include}/{triplet}", f"-L{root}/usr/lib/{triplet}"),
            f"-ffile-prefix-map={self._folder}=.",
        ]
        cache = str(self._folder / "zig-cache")
        run([*command, *arguments], "compiling", ZIG_GLOBAL_CACHE_DIR=cache, ZIG_LOCAL_CACHE_DIR=cache)

    def _debian_files(self, python: str) -> Path:
        """Return a folder with Debian's headers for Python, and with libffi. The machine's own apt lists stay as is."""
        apt = self._folder / SUITES[python]
        if apt.exists():
            return apt / "root"
        if not (shutil.which("apt-get") and _KEYRING.exists()):
            raise Refused(
                "building for 32-bit ARM needs apt and Debian's keyring: sudo apt-get install debian-archive-keyring. "
                "To build without it, pass --platform x86_64 --platform aarch64"
            )
        (apt / "lists/partial").mkdir(parents=True)
        (apt / "sources.list").write_text(f"deb [signed-by={_KEYRING}] {_MIRROR} {SUITES[python]} main\n")
        settings = (
            *(f"APT::Architecture={self._arch}", f"APT::Architectures={self._arch}", "Acquire::Languages=none"),
            *(f"Dir::State={apt}", "Dir::State::status=/dev/null", f"Dir::Cache={apt}"),
            *(f"Dir::Etc::SourceList={apt}/sources.list", "Dir::Etc::SourceParts=-"),
            *("Dir::Etc::Preferences=-", "Dir::Etc::PreferencesParts=-"),
        )
        # The machine's hooks would record this as an update of its own lists.
        (apt / "apt.conf").write_text("#clear APT::Update;\n")
        command = ["env", "-C", apt, "apt-get", "-qq", "-c", "apt.conf", *(f"-o{setting}" for setting in settings)]
        description = f"fetching Python's headers from Debian {SUITES[python]}"
        run([*command, "update", "--error-on=any"], description)
        run([*command, "download", f"libpython{python}-dev", "libffi-dev", "libffi8"], description)
        for package in apt.glob("*.deb"):
            run(["dpkg-deb", "--extract", package, apt / "root"], f"unpacking {package.name}")
        return apt / "root"


def require_armv6(wheels: Iterable[Path]) -> None:
    """Refuse wheels that a Pi 1 or Zero cannot install, or whose code it cannot run."""
    for path in wheels:
        if not path.name.endswith("-any.whl") and "linux_armv6l" not in path.name:
            raise Refused(f"the agent must run on ARMv6, but needs {path.name}")
        with zipfile.ZipFile(path) as wheel:
            for name in (name for name in wheel.namelist() if re.search(r"\.so(\.|$)", name)):
                found = arm_attributes(wheel.read(name))
                for (label, tag), allowed in ARMV6_ATTRIBUTES.items():
                    if found.get(tag, 0) not in allowed:
                        raise Refused(f"{name} in {path.name} cannot run on ARMv6: Tag_{label} is {found.get(tag, 0)}")


def arm_attributes(elf: bytes) -> Mapping[int, int]:
    """Return the numeric build attributes of a 32-bit ARM ELF file, by tag. Any other file has none."""
    if elf[:6] != b"\x7fELF\x01\x01":
        return {}
    table, size, count = struct.unpack_from("<I10xHH", elf, 32)
    sections = (struct.unpack_from("<4xI8xII", elf, table + number * size) for number in range(count))
    data = b"".join(elf[start : start + length] for kind, start, length in sections if kind == _SHT_ARM_ATTRIBUTES)
    # After the vendor's name come a byte for the scope and four for the length. Every tag and value fits in one byte.
    rest, found = data.partition(b"aeabi\0")[2][5:], {}
    while rest:
        if rest[0] in _TEXT_TAGS:
            rest = rest.partition(b"\0")[2]
        else:
            found[rest[0]], rest = rest[1], rest[2:]
    return found
