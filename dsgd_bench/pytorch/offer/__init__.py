"""`Workload.offer`, which saves the workload of a running script for a study."""

OFFER_VARIABLE = "DSGD_BENCH_OFFER"
