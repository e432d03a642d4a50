"""Tests closing a database while other threads still use it."""

import sqlite3

import pytest
import sqlalchemy as sa

from vagus_controller.history.database import close_engine


@pytest.mark.parametrize("connect_first", [True, False], ids=["opened before", "opened after"])
def test_connection_to_a_closed_engine_works_and_is_closed_after_use(tmp_path, connect_first):
    engine = sa.create_engine(f"sqlite:///{tmp_path}/history.db")
    if not connect_first:
        close_engine(engine)
    with engine.connect() as connection:
        if connect_first:
            close_engine(engine)
        assert connection.scalar(sa.select(1)) == 1
        raw_connection = connection.connection.dbapi_connection
    with pytest.raises(sqlite3.ProgrammingError, match="closed database"):
        raw_connection.execute("select 1")
