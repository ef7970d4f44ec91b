"""Which modules are the program's, and which are libraries."""

from __future__ import annotations

import sys
import zipfile

import pytest

from raftfast.typed.values.own_code import is_library

RECORD = "zones/__init__.py,,\nzones/names.py,,\nutils/__init__.py,,\n"


@pytest.mark.parametrize("module", ["json", "sys", "pytest", "raftfast.errors", "is.not.imported", None])
def test_python_raftfast_and_installed_packages_are_libraries(module: str | None) -> None:
    assert is_library(module)


def test_package_of_the_state_is_the_programs_also_in_site_packages() -> None:
    state = type("Shop", (), {"__module__": "shop.state"})
    path = "/srv/lib/site-packages/shop/prices.py"
    assert is_library("shop.prices", path=path)
    assert not is_library("shop.prices", state, path=path)


def test_package_that_python_runs_as_a_module_is_the_programs(monkeypatch) -> None:
    monkeypatch.setattr(sys.modules["__main__"], "__package__", "shop")
    state = type("Shop", (), {"__module__": "__main__"})
    assert not is_library("shop.prices", state, path="/srv/lib/site-packages/shop/prices.py")


def test_only_the_listed_files_of_a_target_folder_are_libraries(tmp_path) -> None:
    (tmp_path / "zones-1.0.dist-info").mkdir()
    (tmp_path / "zones-1.0.dist-info/RECORD").write_text(RECORD)
    assert is_library("zones", path=f"{tmp_path}/zones/__init__.py")
    assert is_library("zones.names", path=f"{tmp_path}/zones/names.py")
    assert not is_library("utils", path=f"{tmp_path}/utils.py")
    assert not is_library("zones", path=f"{tmp_path}/gone/zones/__init__.py")


def test_listed_files_of_a_zip_file_are_libraries(tmp_path) -> None:
    with zipfile.ZipFile(tmp_path / "app.pyz", "w") as file:
        file.writestr("zones-1.0.dist-info/RECORD", RECORD)
    assert is_library("zones.names", path=f"{tmp_path}/app.pyz/zones/names.py")
    assert not is_library("shop", path=f"{tmp_path}/app.pyz/shop.py")
