"""Allocation of RMA windows, with a remedy for libraries that cannot provide them."""

from mpi4py import MPI

from dsgd_bench.errors import FabricError

OSC_RDMA_NAME_PREFIX = "rdma window"
"""Start of the name that Open MPI's ``osc/rdma`` gives to its windows."""


def allocate(comm: MPI.Intracomm, nbytes: int, unit: int) -> MPI.Win:
    """Allocate a window with `nbytes` on this rank and displacement `unit`; collective.

    Raises
    ------
    FabricError
        If the library cannot create the window.
    """
    try:
        win = MPI.Win.Allocate(nbytes, unit, comm=comm)
        if _crashes_in_compare_and_swap(win) and _is_on_one_node(comm):
            win.Free()
            win = MPI.Win.Allocate_shared(nbytes, unit, comm=comm)  # selects osc/sm
    except MPI.Exception as error:
        cause = error.Get_error_string().partition("\n")[0]
        raise FabricError(
            f"the MPI library cannot create an RMA window of {nbytes:,} bytes on "
            f"{comm.size} ranks ({cause}): {_suggest_remedy(error)}"
        ) from None
    return win


def _crashes_in_compare_and_swap(win: MPI.Win) -> bool:
    if not win.name.startswith(OSC_RDMA_NAME_PREFIX):
        return False
    from dsgd_bench.host import mpi_bugs  # ranks of other libraries do not need it

    return mpi_bugs.has_broken_compare_and_swap(MPI.get_vendor()[1])


def _is_on_one_node(comm: MPI.Intracomm) -> bool:
    node = comm.Split_type(MPI.COMM_TYPE_SHARED)
    node_ranks = node.size
    node.Free()
    return node_ranks == comm.size


def _suggest_remedy(error: MPI.Exception) -> str:
    vendor, version = MPI.get_vendor()
    # Open MPI reports MPI_ERR_WIN if none of its one-sided components accepts a window.
    if vendor != "Open MPI" or error.Get_error_class() != MPI.ERR_WIN:
        return "check the free memory and `ulimit -l`, or use another MPI library"
    if version < (5,):
        return "use Open MPI 5 or MPICH, which need no network with RDMA"
    return "allow more components in OMPI_MCA_osc and OMPI_MCA_btl, or use MPICH"
