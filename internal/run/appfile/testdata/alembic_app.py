"""A program with SQLAlchemy and Alembic, and the table that `outlog init --for alembic` prints.

Arguments: the database, and the file with the table. Inserts two events by the ORM.
"""
import json, sys

from alembic.autogenerate import compare_metadata, produce_migrations
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import create_engine
from sqlalchemy.orm import Session, declarative_base

Base = declarative_base()
exec(open(sys.argv[2]).read())

engine = create_engine("sqlite:///" + sys.argv[1])
with engine.begin() as connection:
    context = MigrationContext.configure(connection)
    operations = Operations(context)
    for operation in produce_migrations(context, Base.metadata).upgrade_ops.ops:
        operations.invoke(operation)
with engine.connect() as connection:
    difference = compare_metadata(MigrationContext.configure(connection), Base.metadata)
    assert not difference, difference

with Session(engine) as session:
    for n in (1, 2):
        session.add(Outbox(aggregate_type="order", aggregate_id="5", type="OrderPlaced", payload=json.dumps({"n": n})))
        session.flush()
    session.commit()
