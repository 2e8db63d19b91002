"""SQLAlchemy creates, reflects, queries and drops a schema, with the same results as on PostgreSQL."""

import datetime
import uuid
from collections.abc import Iterator
from decimal import Decimal

import sqlalchemy as sa
from sqlalchemy.dialects import postgresql
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, joinedload, mapped_column, relationship

from judge.sql import Endpoint, Postgres, SqlServer
from judge.suite import run_functions


class Base(DeclarativeBase):
    pass


class Author(Base):
    __tablename__ = "authors"
    __table_args__ = (sa.Index("by_lower_bio", sa.text("lower(bio)")), {"comment": "Writers"})
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(sa.String(40), unique=True, comment="Pen name")
    bio: Mapped[str | None] = mapped_column(sa.Text)
    active: Mapped[bool] = mapped_column(server_default=sa.true())
    token: Mapped[uuid.UUID | None]
    profile: Mapped[dict[str, int] | None] = mapped_column(postgresql.JSONB)
    books: Mapped[list["Book"]] = relationship(order_by="Book.id", passive_deletes=True)


class Book(Base):
    __tablename__ = "books"
    __table_args__ = (
        sa.CheckConstraint("pages > 0", name="has_pages"),
        sa.Index("long_books", "author_id", sa.desc("pages"), postgresql_where=sa.text("pages > 100")),
    )
    id: Mapped[int] = mapped_column(sa.BigInteger, sa.Identity(start=10), primary_key=True)
    author_id: Mapped[int] = mapped_column(sa.ForeignKey("authors.id", ondelete="CASCADE"))
    pages: Mapped[int]
    price: Mapped[Decimal] = mapped_column(sa.Numeric(8, 2))
    published: Mapped[datetime.datetime | None] = mapped_column(sa.DateTime(timezone=True))
    loan: Mapped[datetime.timedelta | None]
    cover: Mapped[bytes | None]
    tags: Mapped[list[str] | None] = mapped_column(postgresql.ARRAY(sa.Text))


def reflect(engine: sa.Engine) -> Iterator[object]:
    inspector = sa.inspect(engine)
    yield inspector.get_schema_names(), sorted(inspector.get_table_names()), sorted(inspector.get_sequence_names())
    for aspect in ("columns", "pk_constraint", "foreign_keys", "indexes", "unique_constraints", "check_constraints", "table_comment"):
        yield sorted(getattr(inspector, f"get_multi_{aspect}")().items())
    metadata = sa.MetaData()
    metadata.reflect(engine)
    with engine.connect() as connection:
        for table in metadata.sorted_tables:
            yield connection.execute(table.select().order_by(table.c.id)).all()


def query(session: Session) -> Iterator[object]:
    yield session.execute(sa.select(Author.name, sa.func.avg(Book.price)).outerjoin(Book).group_by(Author.id).order_by(Author.id)).all()
    yield session.scalars(sa.select(Author.name).where(Author.books.any(Book.pages > 100), Author.profile["rank"].as_integer() == 1)).all()
    yield session.execute(sa.select(Book.id, sa.func.rank().over(order_by=Book.price.desc())).order_by(Book.id)).all()
    first = session.scalars(sa.select(Author).options(joinedload(Author.books)).order_by(Author.name).limit(1)).unique().one()
    yield [book.pages for book in first.books]
    first.bio = "updated"
    upsert = postgresql.insert(Author).values(name="a").on_conflict_do_update(index_elements=["name"], set_={"active": False})
    yield session.execute(upsert.returning(Author.id, Author.bio, Author.active)).all()
    session.execute(sa.delete(Author).where(Author.name.istartswith("A")))
    yield session.scalar(sa.select(sa.func.count(Book.id)))


def scenario(server: Endpoint) -> Iterator[object]:
    engine = sa.create_engine(server.dsn().replace("postgresql:", "postgresql+psycopg:"))
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        published, loan = datetime.datetime(2024, 2, 29, tzinfo=datetime.UTC), datetime.timedelta(days=1.5)
        books = [Book(pages=90 * n, price=Decimal(n) / 3, published=published, loan=loan, cover=b"\0", tags=["x y"]) for n in (1, 2, 4)]
        session.add_all([Author(name="a", token=uuid.UUID(int=1), profile={"rank": 1}, books=books), Author(name="b")])
    yield from reflect(engine)
    with Session(engine) as session, session.begin():
        yield from query(session)
    Base.metadata.drop_all(engine)
    yield sa.inspect(engine).get_table_names()
    engine.dispose()


def sqlalchemy_matches_postgres() -> None:
    with SqlServer() as ours, Postgres() as reference:
        for expected, actual in zip(scenario(reference), scenario(ours), strict=True):
            assert repr(actual) == repr(expected), f"\nours:       {actual}\nPostgreSQL: {expected}"


if __name__ == "__main__":
    run_functions([sqlalchemy_matches_postgres])
