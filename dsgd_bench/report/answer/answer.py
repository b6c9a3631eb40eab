"""The assembly of the answer from its first sentences, its table and its notes."""

from collections.abc import Collection, Sequence
from dataclasses import replace

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.display_names import with_display_names
from dsgd_bench.report.answer import lead, notes, table, verdict
from dsgd_bench.report.answer.grid import list_standings, select_cases
from dsgd_bench.report.answer.overview import Note, Overview

EARLIER_RESULTS = (
    "The table and the warnings include this folder's results with other settings."
    " Choose another folder with --results to keep them apart."
)


def add_answer(
    overview: Overview,
    configs: Sequence[ConfigSummary],
    invalid: Collection[str],
    requested: Collection[str] = (),
) -> Overview:
    """Return the opening of a study with the answer in front.

    `invalid` has the ids of the trials that fail verification. The sentences concern
    the cases of the `requested` trials, if any, because a folder keeps earlier results.
    """
    verdicts = verdict.decide(with_display_names(configs), invalid)
    standings = list_standings(verdicts)
    current = select_cases(standings, requested)
    headline = lead.choose_headline(current)
    times = table.build_table(standings, headline)

    causes = notes.explain_causes(headline, current)
    paragraphs = [
        Note("Key", table.explain_marks(times, standings)),
        Note("Earlier", EARLIER_RESULTS if len(current) < len(standings) else ""),
        *(Note("" if index else "Why", text) for index, text in enumerate(causes)),
        Note("Instead", notes.describe_exclusion(headline, standings)),
        Note("Scaling", notes.describe_scaling(headline, standings)),
        Note("Missed", notes.advise_on_misses(current)),
        Note("Repeats", notes.advise_on_repeats(standings)),
        Note("Method", verdict.shared_caveats(verdicts)),
    ]
    return replace(
        overview,
        lead=lead.write_lead(headline, current),
        answer_tables=(times,),
        notes=tuple(note for note in paragraphs if note.text),
        trains_to_target=True,
    )
