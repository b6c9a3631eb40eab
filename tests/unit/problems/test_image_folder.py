"""ImageNet's published layouts and label files, and images that are not used."""

import codecs
import shutil
import tarfile

import numpy as np
import pytest

from dsgd_bench.errors import ConfigError

Image = pytest.importorskip("PIL.Image", reason="Pillow is not installed")

from dsgd_bench.problems.recipes import image_summary  # noqa: E402
from dsgd_bench.problems.recipes.factory import read_images  # noqa: E402

SYNSETS = ["n01440764", "n01751748", "n02119789"]
DEVKIT_IDS = {"n02119789": 1, "n01440764": 2, "n01751748": 3}  # not in sorted order
CLASSES = [1, 2, 0, 0, 2, 1, 2]
ROWS = [(f"ILSVRC2012_val_{k:08d}", SYNSETS[c]) for k, c in enumerate(CLASSES, 1)]

KAGGLE = "ImageId,PredictionString\n" + "".join(
    f"{name},{synset} 85 1 499 272 {synset} 1 2 3 4 \n" for name, synset in ROWS[::-1]
)
SYNSET_LIST = "".join(f"{synset}\n" for _, synset in ROWS)
CAFFE = "".join(f"{name}.JPEG {SYNSETS.index(synset)}\n" for name, synset in ROWS)


def save(path, label):
    """Write an image whose shade is its class."""
    path.parent.mkdir(parents=True, exist_ok=True)
    Image.new("L", (4, 4), 100 * label).save(path, "PNG")


@pytest.fixture
def root(tmp_path):
    root = tmp_path / "kaggle/ILSVRC/Data/CLS-LOC"
    for label, synset in enumerate(SYNSETS):
        save(root / "train" / synset / f"{synset}_1.JPEG", label)
    for name, synset in ROWS:
        save(root / "val" / f"{name}.JPEG", SYNSETS.index(synset))
    return root


def assert_labels_are_shades(images, count=7):
    shades = [images.image(k).getpixel((0, 0))[0] for k in range(len(images.labels))]
    assert shades == (100 * images.labels).tolist()
    assert len(shades) == count


def write_devkit(root):
    io = pytest.importorskip("scipy.io", reason="SciPy is not installed")
    (data := root / "ILSVRC2012_devkit_t12/data").mkdir(parents=True)
    synsets = [(k, synset, "words", 0) for synset, k in DEVKIT_IDS.items()]
    synsets.append((4, "n00001740", "entity", 3))
    fields = [(name, object) for name in ("ILSVRC2012_ID", "WNID", "words", "children")]
    io.savemat(data / "meta.mat", {"synsets": np.array(synsets, fields)[:, None]})
    ids = "".join(f"{DEVKIT_IDS[synset]}\n" for _, synset in ROWS)
    (data / "ILSVRC2012_validation_ground_truth.txt").write_text(ids)
    return data.parent


def write_packed_devkit(root):
    with tarfile.open(root / "ILSVRC2012_devkit_t12.tar.gz", "w:gz") as archive:
        archive.add(devkit := write_devkit(root), devkit.name)
    shutil.rmtree(devkit)


def write_annotations(root):
    (folder := root.parents[1] / "Annotations/CLS-LOC/val").mkdir(parents=True)
    for name, synset in ROWS:
        (folder / f"{name}.xml").write_text(
            f"<annotation>\n\t<filename>{name}</filename>\n\t<object>\n\t\t"
            f"<name>{synset}</name>\n\t</object>\n</annotation>"
        )


def write_kaggle(root):
    (root.parents[2] / "LOC_val_solution.csv").write_text(KAGGLE)


SOURCES = {
    "kaggle": write_kaggle,
    "annotations": write_annotations,
    "devkit": write_devkit,
    "packed devkit": write_packed_devkit,
    "synsets": lambda root: (root / "synset_labels.txt").write_text(SYNSET_LIST),
    "caffe": lambda root: (root / "val.txt").write_text(CAFFE),
}


@pytest.mark.parametrize("source", SOURCES)
def test_a_flat_folder_has_the_samples_of_a_sorted_one(source, root):
    SOURCES[source](root)
    flat = read_images(root.parents[2])
    assert_labels_are_shades(flat.validation)
    assert not flat.validation.warnings
    assert_labels_are_shades(read_images(root, 2).validation, 4)
    summary = image_summary.summarize(flat)
    for name, synset in ROWS:  # every state of a script that sorts them
        (root / "val" / synset).mkdir(exist_ok=True)
        (root / "val" / f"{name}.JPEG").rename(root / "val" / synset / f"{name}.JPEG")
        data = read_images(root)
        assert data.validation.warnings or image_summary.summarize(data) == summary
    assert not data.validation.warnings


@pytest.mark.parametrize("source", SOURCES)
def test_a_missing_image_shifts_no_label(source, root):
    SOURCES[source](root)
    (root / "val" / f"{ROWS[1][0]}.JPEG").unlink()
    assert_labels_are_shades(read_images(root).validation, len(ROWS) - 1)


SAVED_FORMS = {
    "windows": lambda text: codecs.BOM_UTF8 + text.replace("\n", "\r\n").encode(),
    "tabs": lambda text: text.replace(",", "\t").encode(),
    "semicolons": lambda text: text.replace(",", ";").rstrip().encode(),
    "title": lambda text: (
        f"ImageNet labels 2012\n\n# of n01440764\n{text}\n,,\n".encode()
    ),
    "quoted": lambda text: "".join(f'"{x}"\n' for x in text.splitlines()).encode(),
}


@pytest.mark.parametrize("form", SAVED_FORMS)
@pytest.mark.parametrize(
    "text", [KAGGLE, SYNSET_LIST, CAFFE], ids=["csv", "list", "caffe"]
)
def test_label_files_are_read_as_people_save_them(text, form, root, tmp_path):
    (path := tmp_path / "mine").write_bytes(SAVED_FORMS[form](text))
    assert_labels_are_shades(read_images(root, labels=str(path)).validation)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (SYNSET_LIST[10:], "has 6 labels for 7 images"),
        ("2\n1\n3\n3\n1\n2\n1\n", "the devkit's meta.mat beside it cannot be read"),
        ("".join(sorted(SYNSET_LIST.splitlines(True))), "in the order of the images"),
        (KAGGLE.replace("ILSVRC2012_val_", ""), "has no label for images such as"),
        (CAFFE.replace(" 0", " 3"), "3 class numbers from 1 to 3"),
        ("".join(f"{n} {DEVKIT_IDS[s] - 1}\n" for n, s in ROWS), "their sorted order"),
        (f"{KAGGLE}{ROWS[0][0]},{SYNSETS[0]}\n", "both n01751748 and n01440764"),
        ("ImageId,PredictionString\n", "has no label for images such as"),
        (KAGGLE.replace(SYNSETS[0], "n09999999"), "no image in .* class n01440764"),
    ],
)
def test_labels_that_could_be_wrong_are_rejected(text, message, root, tmp_path):
    (path := tmp_path / "mine").write_text(text)
    with pytest.raises(ConfigError, match=message):
        read_images(root, labels=str(path))


def test_the_training_list_shows_the_order_of_a_subset_without_image_1(root):
    def write_lists(order):
        train = (f"train/{name}/{name}_1.JPEG {order.index(name)}" for name in SYNSETS)
        (root / "train.txt").write_text("\r\n".join(train))
        val = (f"{image}.JPEG {order.index(name)}" for image, name in ROWS[1:])
        (root / "val.txt").write_text("\n".join(val))

    (root / "val" / f"{ROWS[0][0]}.JPEG").unlink()
    write_lists(list(DEVKIT_IDS))
    with pytest.raises(ConfigError, match=r"val\.txt does not .* train\.txt gives"):
        read_images(root)
    write_lists(SYNSETS)
    assert_labels_are_shades(read_images(root).validation, count=6)


@pytest.mark.parametrize(
    "name",
    [
        "train/loose.JPEG",
        f"train/{SYNSETS[0]}/photo.gif",
        f"train/{SYNSETS[0]}/more/photo",
        "train/n09999999.tar",
        "val/unlabeled.JPEG",
        "val/photo.heic",
    ],
)
def test_ignored_files_are_named(name, root):
    write_kaggle(root)
    for harmless in (f"{SYNSETS[0]}.tar", f"{SYNSETS[1]}/{SYNSETS[1]}.tar", "README"):
        (root / "train" / harmless).touch()
    save(root / name, 0)
    train, validation, _ = read_images(root)
    (warning,) = (*train.warnings, *validation.warnings)
    assert warning.startswith(f"{root / name} is ignored")


@pytest.mark.parametrize(
    ("dtype", "brightest", "is_misread"),
    [
        (np.float32, 1, True),
        (np.uint16, 255, True),
        (np.int32, 255, True),
        (np.int32, 2**24, True),
        (np.float32, 255, False),
        (np.uint16, 65535, False),
        (np.uint8, 0, False),
    ],
)
def test_images_that_would_be_black_are_named(dtype, brightest, is_misread, root):
    write_kaggle(root)
    folder = root / "train" / SYNSETS[0]
    for number in range(200):  # more than are checked
        shutil.copy(folder / f"{SYNSETS[0]}_1.JPEG", folder / f"{number:03}.JPEG")
    values = np.linspace(0, brightest, 16).reshape(4, 4).astype(dtype)
    Image.fromarray(values).save(folder / "000.tiff")
    warnings = read_images(root).train.warnings
    assert ["000.tiff" in each and "black" in each for each in warnings] == [
        True
    ] * is_misread


def test_packed_imagenet_gets_the_steps_to_extract_it(root, tmp_path):
    for synset in SYNSETS:
        shutil.rmtree(root / "train" / synset)
        (root / "train" / f"{synset}.tar").touch()
    with tarfile.open(packed := tmp_path / "ILSVRC2012_img_train.tar", "w") as archive:
        archive.add(root / "train", ".")
    for path in (packed, tmp_path, root):
        with pytest.raises(
            ConfigError, match=r"extract ILSVRC2012_img_train\.tar into"
        ):
            read_images(path)
    with pytest.raises(ConfigError, match="not an archive of CIFAR-10: extract it"):
        read_images(packed.rename(tmp_path / "train.tar"))
