"""Pure functions that build a Plan from a spec and facts. Plans that one operation uses stand beside it."""
