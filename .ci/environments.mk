# The virtual environments, the C extension and the optional packages.

.PHONY: install-tools install-nccl install-minimal bytecode packages extension

MPI_EXTRA := $(filter-out system,$(MPI))
export PIP_DISABLE_PIP_VERSION_CHECK := 1

# Serialize installs, because all environments write to the same dsgd_bench.egg-info.
INSTALL_LOCK := $(if $(shell command -v flock),flock setup.cfg)

# The C extension is built in place, and all environments share it.
EXTENSION_SOURCES := $(wildcard setup.py dsgd_bench/arrays/csrc/*)
EXTENSION := dsgd_bench/arrays/_kernels*.so
INSTALL_EXTRA = DSGD_BENCH_EXTENSION=skip $(INSTALL_LOCK) $(BIN)/pip install --quiet --editable

# The smaller installations, which a complete one includes.
RUNTIME := $(VENV)/$(if $(wildcard $(VENV)/installed),compiled,runtime)
MINIMAL := $(VENV)/$(if $(wildcard $(VENV)/installed),compiled,minimal)
QUICK_INSTALL := $(VENV)/$(if $(wildcard $(VENV)/installed),compiled,quick)

# Everything that .ci/run needs in addition, so that no test runs during an installation.
# PyTorch needs no lock, so other environments can be installed meanwhile.
install-tools: $(VENV)/torch-tests $(VENV)/tools
install-nccl: $(VENV)/cupy-only $(VENV)/nccl-only
install-minimal: $(MINIMAL)

# Compile the tests and what they import once, or every parallel worker would do so.
# Errors are left for the suites to report.
bytecode: install
	-$(BIN)/python -m pytest --collect-only --sample >/dev/null

.DELETE_ON_ERROR:

# Nothing can run beside ensurepip, which takes seconds. So the interpreter's own pip, if it
# has one, installs the first packages, and a copy of itself among them.
PIP = $(shell test -x $(BIN)/pip && echo $(BIN)/pip || echo $(PYTHON) -m pip --python $(BIN)/python)
PIP_COPY = $(shell test -x $(BIN)/pip || $(PYTHON) -c 'import pip; print("pip==" + pip.__version__)')
HAS_RECENT_PIP = $(PYTHON) -c 'import pip; exit(int(pip.__version__.split(".")[0]) < 23)'

# pip omits that copy if it finds itself on PYTHONPATH, as after `module load py-pip`.
# Debian's Python may lack ensurepip.
ENSURE_PIP = test -x $(BIN)/pip || \
    PYTHONPATH= $(BIN)/python -m ensurepip --default-pip >/dev/null 2>&1; \
    test -x $(BIN)/pip || \
    $(PYTHON) -m pip --python $(BIN)/python install --quiet --ignore-installed pip

# The environment is recreated only when the package metadata changes.
$(VENV)/pyvenv.cfg: setup.cfg
	@$(PYTHON) -c 'import sys; sys.version_info >= (3, 11) or sys.exit(\
	    "Python >= 3.11 is needed, this is " + sys.version.split()[0] \
	    + "; select another with make PYTHON=...")'
	@test "$(MPI)" != system || command -v mpiexec || command -v srun || { \
	    echo "MPI=system, but there is no mpiexec or srun; load the site's MPI" \
	    "module, or use MPI=mpich" >&2; exit 1; }
	@echo "Creating the virtual environment $(VENV)"
	@$(PYTHON) -m venv --clear --without-pip $(VENV)
	@$(HAS_RECENT_PIP) 2>/dev/null || $(PYTHON) -m venv $(VENV)

# Most modules of the dependencies are never imported, so each is compiled at its first use.
# So are the subpackages that the ranks of a first run do not need.
packages extension: export PIP_COMPILE := 0
packages extension: export PYTHONDONTWRITEBYTECODE :=

# These are compiled beside the C kernels, or the first report would do so on a single core.
FIRST_IMPORTS := h5py, jinja2, rich.table, matplotlib.figure, matplotlib.backends.backend_svg

packages: $(VENV)/pyvenv.cfg
	@echo "Installing dsgd-bench$(EXTRAS:%=[%])" $(PACKAGES)
	@DSGD_BENCH_EXTENSION=skip $(INSTALL_LOCK) $(PIP) install --quiet \
	    --no-warn-script-location $(PIP_COPY) $(PACKAGES) --editable ".$(EXTRAS:%=[%])"
	@$(ENSURE_PIP)
	@$(BIN)/python -m compileall -q -x '/(pytorch|testing|tools)/' dsgd_bench
	@$(BIN)/python -c "import $(FIRST_IMPORTS)" 2>/dev/null || true

# The build may fail, for example without a compiler, so an outdated binary is removed first.
# The compilers yield to pip, which can use only one core and could otherwise finish last.
extension: $(VENV)/pyvenv.cfg
	@for binary in $(EXTENSION); do \
	    test -z "$$(find $(EXTENSION_SOURCES) -newer "$$binary" 2>/dev/null)" || rm "$$binary"; \
	done
	@test "$$DSGD_BENCH_EXTENSION" = skip || \
	    $(BIN)/python -c "import sys; sys.path = ['$(dir $(EXTENSION))']; import _kernels" \
	        2>/dev/null || { \
	    echo "Compiling the C kernels" && rm -rf $(VENV)/build && \
	    $(PIP) install --quiet --no-deps --target $(VENV)/build "setuptools>=77" && \
	    PYTHONPATH=$(VENV)/build nice -n 5 $(BIN)/python setup.py --quiet \
	        build_ext --inplace --build-lib $(VENV)/build/lib --build-temp $(VENV)/build; }

SIDE_BY_SIDE := --no-print-directory --silent --jobs=2 packages extension

# The requirements in setup.cfg that begin with a name, quoted for the shell.
requirements = $(patsubst %,'%',$(shell grep '^ *$(1)' setup.cfg))

# With PYTHONDONTWRITEBYTECODE set, every rank would otherwise compile all that it imports.
COMPILE_UNLESS_CACHED = test -z "$$PYTHONDONTWRITEBYTECODE" || \
    $(BIN)/python -m compileall -qq -j 0 -x '/site-packages/.*/tests/' $(VENV)/lib || true

# What a run and the figures of its report need.
$(VENV)/runtime: setup.cfg $(EXTENSION_SOURCES)
	@$(MAKE) $(SIDE_BY_SIDE) EXTRAS=$(MPI_EXTRA) PACKAGES="$(call requirements,matplotlib)"
	@touch $@

# What the tests of further MPI libraries need.
$(VENV)/minimal: setup.cfg $(EXTENSION_SOURCES)
	@$(MAKE) $(SIDE_BY_SIDE) EXTRAS=$(MPI_EXTRA) PACKAGES="$(call requirements,pytest)"
	@$(COMPILE_UNLESS_CACHED)
	@touch $@

# Both of these, for the quick tests. Their suites compile the modules that they import.
$(VENV)/quick: setup.cfg $(EXTENSION_SOURCES)
	@$(MAKE) $(SIDE_BY_SIDE) EXTRAS=$(MPI_EXTRA) \
	    PACKAGES="$(foreach name,matplotlib pyarrow pytest,$(call requirements,$(name)))"
	@touch $@ $(VENV)/runtime $(VENV)/minimal

$(VENV)/installed: setup.cfg
	@$(MAKE) $(SIDE_BY_SIDE) EXTRAS=$(MPI_EXTRA:%=%,)test PACKAGES=
	@$(COMPILE_UNLESS_CACHED)
	@touch $@

$(VENV)/compiled: $(EXTENSION_SOURCES) | $(VENV)/installed
	@$(MAKE) --no-print-directory --old-file=setup.cfg extension
	@touch $@

# Install an extra into the environment, for example .venv/kernels or .venv/cuda13.
$(VENV)/kernels $(VENV)/cuda12 $(VENV)/cuda13 $(VENV)/torch $(VENV)/docs $(VENV)/release \
    $(VENV)/nccl12 $(VENV)/nccl13: $(VENV)/installed | $(VENV)/compiled
	$(INSTALL_EXTRA) ".[$(@F)]"
	@touch $@

# In one command, so that pip chooses a PyTorch for the same CUDA version as CuPy and NCCL.
$(VENV)/torch-nccl%: $(VENV)/installed | $(VENV)/compiled
	$(INSTALL_EXTRA) ".[torch,nccl$*]"
	@touch $@

# Keep an installed PyTorch; otherwise install the version that the tests pass with.
TORCH ?= torch==2.13.0
TORCH_TESTS ?= cloudpickle==3.1.3 safetensors==0.8.0 transformers==5.27.1 \
    accelerate==1.16.0 lightning==2.6.6
$(VENV)/torch-tests: $(VENV)/installed | $(VENV)/compiled
	$(BIN)/python -c "import torch" 2>/dev/null || $(BIN)/pip install --quiet "$(TORCH)"
	$(BIN)/python -c "import accelerate, cloudpickle, lightning, safetensors, transformers" \
	    2>/dev/null || $(BIN)/pip install --quiet $(TORCH_TESTS)
	@touch $@

# As with `bytecode`, or each of the first ranks and workers would compile these modules.
$(VENV)/torch-bytecode: $(VENV)/torch-tests
	-$(BIN)/python -c "import lightning, torch._dynamo, torch.distributed.fsdp; \
	    from transformers import Trainer"
	@touch $@

# The lower bound of setup.cfg. conda-forge has a CPU build; PyPI's takes gigabytes.
CONDA ?= micromamba
OLDEST_TORCH = $(CURDIR)/$(VENV)/oldest-torch
PYTHON_VERSION = $$($(BIN)/python -c 'import sysconfig as s; print(s.get_python_version())')
$(VENV)/oldest-torch-only: $(VENV)/installed | $(VENV)/compiled
	$(CONDA) create --yes --quiet --prefix "$(OLDEST_TORCH)" --channel conda-forge \
	    "python=$(PYTHON_VERSION)" "numpy>=2" cloudpickle safetensors \
	    "pytorch=$$(sed -n 's/^ *torch>=//p' setup.cfg).0=cpu_generic*"
	@touch $@

$(VENV)/hiprtc-only: $(VENV)/installed | $(VENV)/compiled
	$(CONDA) create --yes --quiet --prefix "$(CURDIR)/$(VENV)/rocm" --channel conda-forge \
	    hip-runtime-amd=6.3.3
	@touch $@

INSTALL_APART = $(BIN)/pip install --quiet --no-deps --no-compile --upgrade --target
$(VENV)/cupy-only: $(VENV)/installed | $(VENV)/compiled
	$(INSTALL_APART) $(VENV)/cupy cupy-cuda12x==14.2.0 cuda-pathfinder==1.10.2
	@touch $@

$(VENV)/nccl-only: $(VENV)/installed | $(VENV)/compiled
	$(INSTALL_APART) $(VENV)/nccl nvidia-nccl-cu12==2.32.7
	@touch $@

# In one command, because each installation of the package sets up a build environment.
$(VENV)/tools: $(VENV)/installed | $(VENV)/compiled
	$(INSTALL_EXTRA) ".[dev,docs,kernels]"
	@touch $@ $(addprefix $(VENV)/,checked docs kernels)

$(VENV)/checked: $(VENV)/installed | $(VENV)/compiled
	$(INSTALL_EXTRA) ".[dev]"
	@touch $@
