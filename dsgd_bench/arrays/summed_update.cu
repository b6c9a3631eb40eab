// DASGD's update of the momentum, the replica and the unsent sum, in one pass.
//
// summed_update.py gives the formulas. This file is compiled after kernels.cu.

// A vector that a launch lacks. It reads as zero; its address only gives an alignment.
template <typename T> struct Absent {
    using Element = T;
    static constexpr bool read = false, written = false;
    const T* data;
};

template <typename T, typename Velocity, typename Total>
__device__ void summed_loop(Index n, SgdRule<T> rule, T* x, const T* g, Velocity u,
                            Total total, const T* arrived, bool merges)
{
    const auto update = [=](Index, T& x, T g, T& u, T& total) {
        T step = rule.decayed(x, g);
        if constexpr (Velocity::read) {
            u = u * rule.momentum + step;
            step = rule.nesterov ? u * rule.momentum + step : u;
        }
        step *= -rule.lr;
        total = Total::read ? total + step : step;
        x += step;
    };
    const auto merge = [=](Index i, T& x, T g, T& u, T& total, T arrived) {
        update(i, x, g, u, total);
        x += arrived;
    };
    if (merges)
        for_each<T>(n, merge, InOut<T>{x}, In<T>{g}, u, total, In<T>{arrived});
    else
        for_each<T>(n, update, InOut<T>{x}, In<T>{g}, u, total);
}

// The vectors u and arrived are used only if their flags are set.
template <typename T>
__global__ void summed_update(Index n, double lr, double momentum, double decay,
                              Index nesterov, double scale, Index has_momentum,
                              Index keeps, Index merges, T* x, const T* g, T* u, T* total,
                              const T* arrived)
{
    const SgdRule<T> rule{T(lr), T(momentum), T(decay), nesterov != 0, T(scale)};
    if (has_momentum && keeps)
        summed_loop(n, rule, x, g, InOut<T>{u}, InOut<T>{total}, arrived, merges != 0);
    else if (has_momentum)
        summed_loop(n, rule, x, g, InOut<T>{u}, Out<T>{total}, arrived, merges != 0);
    else if (keeps)
        summed_loop(n, rule, x, g, Absent<T>{x}, InOut<T>{total}, arrived, merges != 0);
    else
        summed_loop(n, rule, x, g, Absent<T>{x}, Out<T>{total}, arrived, merges != 0);
}
