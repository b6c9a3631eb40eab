"""netCDF-4 compatible variables: dimension scales, attributes and compression."""

import h5py
import numpy as np
import pytest

from dsgd_bench.trace.netcdf import NetcdfWriter


@pytest.mark.parametrize(("steps", "compression"), [(3, None), (1000, "gzip")])
def test_variable_has_dimensions_units_and_fill_value(tmp_path, steps, compression):
    values = np.arange(2.0 * steps).reshape(2, steps)
    with h5py.File(tmp_path / "file.h5", "w") as file:
        writer = NetcdfWriter(file, {"rank": 2, "step": steps})
        writer.add("time", values, ("rank", "step"), units="s", description="a time")
        variable = file["time"]
        np.testing.assert_array_equal(variable, values)
        assert [dim[0].name for dim in variable.dims] == ["/rank", "/step"]
        assert (variable.attrs["units"], variable.attrs["long_name"]) == ("s", "a time")
        assert np.isnan(variable.fillvalue)
        assert variable.compression == compression
