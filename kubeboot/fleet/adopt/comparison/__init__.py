"""Compares everything that an adoption touches, as it is now and as it will be.

The rule: a difference is listed in `intended`, or the user has `requested` it, or it is kept; any other is an
error before the first change. What is kept is compared again, so `report` does not rely on the keeping.
"""
