"""PGF export without LaTeX."""

from matplotlib.figure import Figure

from dsgd_bench.report.figures import output_file


def test_escapes_latex_special_characters(tmp_path):
    figure = Figure()
    figure.text(0.5, 0.5, r"a_b #1 & {$x$} \input")
    output_file.save(figure, tmp_path / "figure.pgf")
    text = (tmp_path / "figure.pgf").read_text()
    assert r"a\_b \#1 \& \{\$x\$\} \textbackslash{}input" in text
