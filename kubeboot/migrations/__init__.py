"""Everything that kubeboot knows about its earlier versions.

`formats` numbers the stored state, `documents` converts what is read, and `steps` has the one-time changes.
The other modules recognize what a single version has left. Each is imported by the layer that needs it.
"""
