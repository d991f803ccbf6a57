"""The file system: maps the blocks of files to the pages of a volume. Pure; file_system.py says how to use it."""

from db_instance.files.directory import Entry
from db_instance.files.file_system import FileSystem
from db_instance.files.free_space import ROOT, PageUsage
from db_instance.files.inode import Attributes
from db_instance.files.pages import TEMPORARY_FIRST, Pages, PagesMissing, VolumeTooSmall
from db_instance.files.sync import Sync

__all__ = [
    "ROOT",
    "TEMPORARY_FIRST",
    "Attributes",
    "Entry",
    "FileSystem",
    "PageUsage",
    "Pages",
    "PagesMissing",
    "Sync",
    "VolumeTooSmall",
]
