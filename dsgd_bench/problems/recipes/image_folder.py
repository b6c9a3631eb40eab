"""Listing of an image folder in ImageNet's layout: ``train/CLASS/*``, ``val/CLASS/*``.

The validation folder may also be flat, with its labels in a file. Classes and files are
numbered in sorted order, so every host sees the same samples, in either layout.
"""

import os
from collections.abc import Collection, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

from dsgd_bench.errors import ConfigError
from dsgd_bench.problems.recipes import validation_labels
from dsgd_bench.problems.recipes.image_sets import (
    PARTS,
    ImageData,
    ImageFiles,
    evenly_spaced,
)

TRAIN_NAMES = ("train", "ILSVRC2012_img_train")
VALIDATION_NAMES = ("val", "validation", "valid", "test", "ILSVRC2012_img_val")
"""Names of the two folders; the first that exists is used."""

KAGGLE_FOLDERS = ("ILSVRC/Data/CLS-LOC", "Data/CLS-LOC", "CLS-LOC")
"""The image folder of Kaggle's ImageNet, as seen from each folder above it."""

JPEG_SUFFIXES = (".jpg", ".jpeg")
SUFFIXES = (*JPEG_SUFFIXES, ".png", ".bmp", ".ppm", ".pgm", ".tif", ".tiff", ".webp")

METADATA_SUFFIXES = (
    *(".txt", ".csv", ".xml", ".json", ".mat", ".md", ".md5", ".sh", ".py"),
    *(".db", ".ini", "readme", "license"),
)
"""Endings of files that are not images, and are ignored without a warning."""

LISTING_THREADS = 8
"""Folders that are listed at a time, to hide the latency of a parallel file system."""

CHECKED_IMAGES = 64
"""Images of each part that are decoded before a trial starts. As many of those that
are not JPEG files are decoded too, because only they can have more than 8 bits."""

ARCHIVES = (
    "ILSVRC2012_img_train.tar",
    "ILSVRC2012_img_val.tar",
    f"{validation_labels.DEVKIT}.tar.gz",
)
"""ImageNet's archives, which are often kept beside their extracted content."""

EXTRACTION = (
    "extract ILSVRC2012_img_train.tar into train, each archive in it into a folder of "
    "that archive's name, and ILSVRC2012_img_val.tar into val"
)


class _Entries(NamedTuple):
    """The sorted names of a folder's subfolders, images, and other files."""

    folders: list[str]
    images: list[str]
    unknown: list[str]


class _Listing(NamedTuple):
    """The paths of a part's images by class, and the warnings about other files."""

    by_class: list[list[str]]
    warnings: list[str]
    loose: Collection[str] = ()


def locate(path: Path) -> Path | None:
    """Return the folder at or below `path` that holds the training folder, if any."""
    roots = (path / name for name in ("", *KAGGLE_FOLDERS))
    return next((root for root in roots if _subfolder(root, TRAIN_NAMES)), None)


def read(
    root: Path,
    classes: int = 0,
    labels: Path | None = None,
    removed: Sequence[str] = (),
) -> ImageData:
    """List the images of the first `classes` classes, or of all, and decode a few.

    `labels` and `removed` are the settings of `factory.make_image_problem`.

    Raises
    ------
    ConfigError
        If a folder is missing, empty or unreadable, if the two parts have different
        classes, or if one of the checked images cannot be decoded.
    """
    train = _subfolder(root, TRAIN_NAMES) or root / TRAIN_NAMES[0]
    if not (validation := _subfolder(root, VALIDATION_NAMES)):
        raise ConfigError(
            f"{root} has no validation folder: add val, with the class folders of "
            f"{train.name} or the content of ILSVRC2012_img_val.tar"
        )
    entries = _entries(train)
    names = entries.folders
    if not names:
        is_packed = any(name.endswith(".tar") for name in entries.unknown)
        remedy = EXTRACTION if is_packed else "give each class a folder of images"
        raise ConfigError(f"{train} has no class folders: {remedy}")
    if len(names) < max(classes, 2):
        raise ConfigError(
            f"{train} has only {len(names)} of the {max(classes, 2)} classes that are "
            f"needed: add class folders{', or lower problem.classes' * (classes > 2)}"
        )
    kept = names[: classes or None]
    held_out = _list_validation(validation, names, kept, labels)
    training = _list_classes(train, entries, kept)
    training.warnings.extend(_ignored(train, entries.images, "not in a class folder"))
    return ImageData(
        _files(train, kept, training, _within(PARTS[0], removed)),
        _files(validation, kept, held_out, _within(PARTS[1], removed)),
        len(kept),
    )


def _subfolder(root: Path, names: Iterable[str]) -> Path | None:
    return next(filter(os.path.isdir, (root / name for name in names)), None)


def _within(part: str, paths: Iterable[str]) -> list[str]:
    return [path.partition("/")[2] for path in paths if path.startswith(f"{part}/")]


def _entries(folder: str | Path) -> _Entries:
    folders, images, unknown = [], [], []
    try:
        with os.scandir(folder) as entries:
            for entry in entries:
                if (name := entry.name).startswith((".", "__MACOSX")):
                    continue
                if name.lower().endswith(SUFFIXES):  # saves a `stat` per image
                    images.append(name)
                elif entry.is_dir():
                    folders.append(name)
                elif not name.lower().endswith(METADATA_SUFFIXES):
                    unknown.append(name)
    except OSError as error:
        raise ConfigError(
            f"the folder {folder} cannot be read ({error.strerror}): check its "
            "permissions and symbolic links"
        ) from None
    return _Entries(sorted(folders), sorted(images), sorted(unknown))


def _list_validation(
    part: Path, names: list[str], kept: list[str], labels: Path | None
) -> _Listing:
    """List the validation images, with a label file unless the folders suffice."""
    entries = _entries(part)
    if not entries.images:
        if not entries.folders:
            raise ConfigError(
                f"{part} has no class folders and no images: add them, and extract any "
                "archives"
            )
        if differing := sorted(set(names) ^ set(entries.folders)):
            where = TRAIN_NAMES[0] if differing[0] in names else part.name
            more = f", and {len(differing) - 1} more differ" if differing[1:] else ""
            raise ConfigError(
                f"{TRAIN_NAMES[0]} and {part.name} in {part.parent} have different "
                f"classes ({differing[0]} is only in {where}{more}): give both the "
                "same class folders"
            )
        return _list_classes(part, entries, kept)
    listing = _list_classes(part, entries, kept)
    if labels is None and entries.folders == names and all(listing.by_class):
        reason = "not in a class folder (problem.labels includes them)"
        listing.warnings.extend(_ignored(part, entries.images, reason))
        return listing
    source, found = _read_labels(part, entries.images, names, labels)
    others = sorted(set(entries.folders).difference(names))
    listing.warnings.extend(_ignored(part, others, "not a training class"))
    listing = _with_loose_images(part, listing, entries.images, names, found)
    for name, members in zip(kept, listing.by_class, strict=True):
        if not members:
            raise ConfigError(
                f"{source} gives no image in {part} the class {name}: set "
                "problem.labels to the labels of these images"
            )
    return listing


def _read_labels(
    part: Path, images: list[str], names: list[str], given: Path | None
) -> tuple[Path, validation_labels.Labels]:
    """Return the `given` label file, or the nearest usable one, and its labels."""
    errors = []
    for source in [given] if given else validation_labels.find(part):
        try:
            return source, validation_labels.read(source, images, names)
        except ConfigError as error:
            errors.append(error)
    if errors:
        raise errors[0]
    kaggle, synsets, *_ = validation_labels.PUBLISHED_NAMES
    raise ConfigError(
        f"{part} has {len(images)} images but no class folders for them, and no label "
        f"file is near it: set problem.labels to {kaggle}, "
        f"{validation_labels.DEVKIT}.tar.gz or {synsets}"
    )


def _with_loose_images(
    part: Path,
    listing: _Listing,
    images: list[str],
    names: list[str],
    labels: validation_labels.Labels,
) -> _Listing:
    """Add images that are outside the class folders, as if they were moved there."""
    stem = validation_labels.stem
    members: dict[str, set[str]] = {name: set() for name in names}
    unlabeled, foreign = [], []
    for image in images:
        if (name := labels.get(stem(image))) is None:
            unlabeled.append(image)
        elif name in members:
            members[name].add(f"{name}/{image}")
        else:
            foreign.append(image)
    sorted_paths = {path for paths in listing.by_class for path in paths}
    loose = set().union(*members.values()) - sorted_paths
    by_class = [
        sorted(members[name].union(paths), key=_listing_order)
        for name, paths in zip(names, listing.by_class, strict=False)
    ]
    warnings = listing.warnings + _ignored(part, unlabeled, "not in the label file")
    warnings += _ignored(part, foreign, "of a class that has no training folder")
    present = set(map(stem, (*images, *sorted_paths)))
    kept = set(names[: len(by_class)])
    if absent := [k for k, name in labels.items() if name in kept and k not in present]:
        warnings.append(
            f"{part} lacks {len(absent):,} of the images in its label file, such as "
            f"{min(absent)}"
        )
    return _Listing(by_class, warnings, loose)


def _listing_order(path: str) -> tuple[list[str], str]:
    """Return the sort key of `_list_below`: a folder's images, then its subfolders."""
    *folders, name = path.split("/")
    return folders, name


def _list_classes(part: Path, entries: _Entries, names: list[str]) -> _Listing:
    """List the class folders `names`; one that does not exist has no images."""
    folders = set(entries.folders)
    present = [name for name in names if name in folders]
    with ThreadPoolExecutor(LISTING_THREADS) as threads:
        listed = threads.map(partial(_list_below, part), present)
        found = dict(zip(present, listed, strict=True))
    extracted = {f"{name}.tar" for name in folders}.union(ARCHIVES)
    unknown = [name for name in entries.unknown if name not in extracted]
    unknown += [path for _, paths in found.values() for path in paths]
    reason = f"not named like an image ({', '.join(SUFFIXES)})"
    by_class = [found[name][0] if name in found else [] for name in names]
    return _Listing(by_class, _ignored(part, unknown, reason))


def _list_below(part: Path, folder: str) -> tuple[list[str], list[str]]:
    """Return the images and the other files below a folder, relative to `part`."""
    entries = _entries(part / folder)
    images = [f"{folder}/{name}" for name in entries.images]
    unknown = [f"{folder}/{n}" for n in entries.unknown if n != f"{folder}.tar"]
    for name in entries.folders:
        more_images, more_unknown = _list_below(part, f"{folder}/{name}")
        images += more_images
        unknown += more_unknown
    return images, unknown


def _ignored(part: Path, paths: Sequence[str], reason: str) -> list[str]:
    """Return a warning about ignored files, or none if there are no `paths`."""
    if not paths:
        return []
    if len(paths) == 1:
        return [f"{part / paths[0]} is ignored, because it is {reason}"]
    return [
        f"{part / paths[0]} and {len(paths) - 1:,} more in {part.name} are ignored, "
        f"because they are {reason}"
    ]


def _files(
    part: Path, names: list[str], listing: _Listing, removed: list[str]
) -> ImageFiles:
    """Return the images of a listing, after decoding a few of them."""
    absent = set()
    for name, members in zip(names, listing.by_class, strict=True):
        if not members:
            raise ConfigError(
                f"the class folder {part / name} has no images: add files that end in "
                f"{', '.join(SUFFIXES[:3])} or similar, or remove the class"
            )
        if lost := {f"{name}/{path}" for path in _within(name, removed)}:
            absent |= lost.difference(members)
            members[:] = sorted(lost.union(members), key=_listing_order)
    files = ImageFiles(part, listing.by_class, listing.loose, absent)
    paths = (path for members in listing.by_class for path in members)
    deep = [
        k for k, path in enumerate(paths) if not path.lower().endswith(JPEG_SUFFIXES)
    ]
    checked = set(evenly_spaced(len(files.labels), CHECKED_IMAGES))
    checked |= {deep[k] for k in evenly_spaced(len(deep), CHECKED_IMAGES)}
    files.warnings = listing.warnings + files.check(sorted(checked))
    return files
