"""Only SegmentStore, loading.py and layer_changes.py change a segment's chain, log in memory and map of layers."""

import ast
import re
from pathlib import Path

_PACKAGE = Path(__file__).parents[4] / "storage_node"
_PART = re.compile(r"\b(segment|source|known|chain|memory|layers|retention)\.")
_CHANGE = re.compile(
    r"\b(chain\.(offer|learn_vdl|on_synced|promise|install|jump)|memory\.add|layers\.(add|replace|collect|write_delta|forget))$"
)


def test_other_files_change_a_segment_only_through_its_methods() -> None:
    changes: dict[str, list[str]] = {}
    for file in set(_PACKAGE.rglob("*.py")) - {*_PACKAGE.glob("segment/*"), *_PACKAGE.glob("layers/*")}:
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.Attribute):
                pattern = _PART if isinstance(node.ctx, ast.Store) else _CHANGE
                if pattern.search(name := ast.unparse(node)):
                    changes.setdefault(file.name, []).append(name)
                    changes[file.name].sort()
    assert changes.pop("segment_store.py") and changes.pop("layer_changes.py") and changes.pop("loading.py")
    assert changes == {"deferral.py": ["segment.deferral", "self.source.dependents", "source.dependents"]}
