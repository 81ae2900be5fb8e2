"""Pure functions that build a Plan from a spec and facts, with one module per operation."""
