"""Groups of components that `app.assembly` creates in one step."""
