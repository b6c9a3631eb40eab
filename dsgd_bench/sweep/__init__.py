"""The plan of a sweep: generators that decide which trials run next.

A *stage* yields a `stages.Batch` of fully specified trials, and receives their runs. It
reads no file and starts nothing. `plan.sweep` composes the stages, and `stages.drive`
is the only loop. Whoever calls that loop runs each batch, reads it or guesses it.

A stage is a function of its runs. To resume a plan, start it again: it asks for the
same trials, and the finished ones answer at once.
"""
