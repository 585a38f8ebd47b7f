"""Reports of a run: its journal (`trace`), `text` for terminals, and the HTML `view`."""
