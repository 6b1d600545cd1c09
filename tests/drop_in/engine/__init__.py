"""Just enough of a container engine to run the images where none is available.

`images` builds a Dockerfile into overlay layers, `containers` runs them in namespaces, and `compose` and `kubernetes`
turn the usual files into containers. Each module rejects instructions and keys that it does not know. The caller must
be root, in mount and PID namespaces of its own, so that all mounts and processes end with it.
"""
