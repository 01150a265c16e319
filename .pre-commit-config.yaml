# The hooks run the tools in .venv, so their versions match `make check`.
# Only fast checks run here; `make check` also checks types and imports.
repos:
  - repo: local
    hooks:
      - id: format
        name: ruff format
        entry: .venv/bin/ruff format --force-exclude
        language: system
        types_or: [python, pyi]
      - id: lint
        name: ruff check
        entry: .venv/bin/ruff check --force-exclude
        language: system
        types_or: [python, pyi]
      - id: tidy
        name: house rules
        entry: .venv/bin/python -m pytest -q tests/test_tidy.py tests/test_documents.py
        language: system
        pass_filenames: false
