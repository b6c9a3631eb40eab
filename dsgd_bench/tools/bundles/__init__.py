"""Result bundles: packing, publishing, unpacking and comparing them."""
