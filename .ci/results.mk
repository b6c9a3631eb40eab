# The measurements that write results/.

.PHONY: results leaderboard accuracy sample-factors show-gpu

RESULTS_SCRIPT := results/programs/$(if $(QUICK),quick_results,result_pages).py
results: install ## regenerate the manual's results; CPU-hours, or PARTS="sweep links", or QUICK=1
	$(BIN)/python $(RESULTS_SCRIPT) $(PARTS)

# Short for make results PARTS=NAME.
leaderboard: results-sample-factors results-stragglers
accuracy: results-accuracy
sample-factors: results-sample-factors
results-%: install
	$(BIN)/python $(RESULTS_SCRIPT) $*

# Correctness tests first, then studies, then benchmarks.
GPU_STEPS := tests study-smoke study-straggler study-papers \
    bench-kernels bench-problems bench-transports loop
# The active environment, or else the checkout's, is used as it is if it has these modules.
HAS_GPU_MODULES := -c "import cupy, dsgd_bench, pytest_mpi, torch"
show-gpu: ## run tests, studies and benchmarks on a GPU, into results/gpu; CUDA=12|13 if not installed
	@nvidia-smi -L 2>/dev/null | grep -q GPU || { \
	    echo "show-gpu: nvidia-smi lists no GPU; run" \
	    "make show-gpu CUDA=12|13 on a machine with an NVIDIA GPU" >&2; exit 1; }
	@bin=$$(dirname "$$(command -v dsgd-bench || echo $(BIN)/dsgd-bench)"); \
	"$$bin/python" $(HAS_GPU_MODULES) 2>/dev/null || { bin=$(BIN); \
	    $(BIN)/python $(HAS_GPU_MODULES) 2>/dev/null; } || case "$(CUDA)" in \
	    12|13) $(MAKE) --no-print-directory $(VENV)/torch-nccl$(CUDA) || exit;; \
	    *) echo "show-gpu: CuPy, PyTorch or pytest-mpi is missing; install them with CUDA=12" \
	        "or CUDA=13, matching the CUDA version that nvidia-smi prints" >&2; exit 1;; esac; \
	failed=; for part in $(GPU_STEPS); do \
	    $(MAKE) --no-print-directory BIN="$$bin" INSTALLED=1 show-gpu-$$part || failed="$$failed $$part"; \
	done; \
	if test -n "$$failed"; then echo "show-gpu: failed:$$failed" >&2; exit 1; fi; \
	echo "show-gpu: no part failed; results are in results/gpu"

# Exit status 4 (target not reached) is a valid result, not a failure.
show-gpu-study-%:
	$(BIN)/dsgd-bench run configs/$*.toml --set compute.device=cuda \
	    --results results/on-gpu || test $$? -eq 4
	cp results/on-gpu/$*/summary.csv results/gpu/$*.csv

# Write to build/ first, so that a failed benchmark does not overwrite earlier results.
# The variable lets NCCL run the two ranks of a benchmark on a single GPU.
show-gpu-bench-transports: export NCCL_MULTI_RANK_GPU_ENABLE := 1
show-gpu-bench-%:
	@mkdir -p build/gpu
	$(BIN)/dsgd-bench bench $* --device cuda --json build/gpu/$*.json >build/gpu/$*.txt
	@cat build/gpu/$*.txt
	mv build/gpu/$*.txt build/gpu/$*.json results/gpu/

show-gpu-loop: GPUS = $(shell nvidia-smi -L | grep -c ^GPU)
show-gpu-loop:
	@mkdir -p build/gpu
	@if test $(GPUS) -lt 2; then echo "show-gpu: loop is skipped; DDP needs two GPUs"; else \
	    $(BIN)/dsgd-bench bench loop --case gpu -n $(GPUS) >build/gpu/loop.txt; status=$$?; \
	    cat build/gpu/loop.txt; test $$status -eq 0 && mv build/gpu/loop.txt results/gpu/; fi
