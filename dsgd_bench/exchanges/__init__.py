"""Communication patterns of the algorithms, built on `fabric.base` for all fabrics."""
