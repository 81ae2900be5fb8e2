"""The plans of the stages of a rotation."""
