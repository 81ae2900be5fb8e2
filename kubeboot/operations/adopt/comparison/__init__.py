"""Compares everything that an adoption touches, as it is now and as it will be.

Each difference must be listed in `intended`, be `requested` by the user, or be preserved. Any other is an
error before the first change. Preserved settings are compared again, so `report` verifies that they survive.
"""
