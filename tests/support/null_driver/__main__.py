"""Run a command on the real CuPy: ``python -m tests.support.null_driver COMMAND...``"""

import os
import sys

from tests.support import null_driver

os.execvpe(sys.argv[1], sys.argv[1:], null_driver.driver_environment())
