# The tests on the real CuPy and NVRTC, without a GPU; see tests/support/null_driver.

.PHONY: install-cupy test-cupy

# The requirement of the extra cuda13, without the gigabytes of libraries in [ctk].
CUPY_REQUIREMENT = $(shell sed -n 's/^cuda13 = \(.*\)\[ctk\]/\1/p' setup.cfg)

# These stay out of the environment, where they would change other tests. NumPy is the
# environment's. Delete $(VENV)/cupy-builds to look for new releases.
CUPY_BUILDS = $(CURDIR)/$(VENV)/cupy-builds
INSTALL_BUILD = $(BIN)/pip install --quiet --no-compile --target
$(VENV)/cupy-builds/installed: $(VENV)/installed | $(VENV)/compiled
	rm -rf "$(CUPY_BUILDS)"
	$(INSTALL_BUILD) "$(CUPY_BUILDS)/newest" cupy-cuda13x
	$(INSTALL_BUILD) "$(CUPY_BUILDS)/resolved" "$(CUPY_REQUIREMENT)"
	$(INSTALL_BUILD) "$(CUPY_BUILDS)/toolkit" \
	    "nvidia-cuda-nvrtc==13.*" "nvidia-cuda-runtime==13.*" "nvidia-cuda-crt==13.*"
	rm -rf "$(CUPY_BUILDS)"/*/numpy*
	@touch $@

install-cupy: $(VENV)/cupy-builds/installed

test-cupy: install-cupy ## run the sweep on the newest CuPy without a GPU, and check the CuPy of the extras
	$(call suites,cupy)

suite-cupy: install
	DSGD_BENCH_TEST_CUPY="$(CUPY_BUILDS)" $(PYTEST) tests/integration/real_cupy
