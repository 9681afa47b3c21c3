"""Compare a file with the catalog, and decide what to write for each row. Nothing is written here.

Invariants: no two SKUs share an id, and a product keeps the id that it has.
"""

import unicodedata
from collections.abc import AsyncIterator, Collection, Iterable
from dataclasses import dataclass, field
from itertools import islice
from typing import Literal, NamedTuple

from dynamo_protos.shop.catalog_pb2 import Product, StoredProduct
from dynamo_shop.domain.ids import hash_message, is_id
from dynamo_shop.domain.money import Money, from_message
from dynamo_shop.domain.products.offers import is_offer
from dynamo_shop.tools.importer import cells
from dynamo_shop.tools.importer.batching import BATCH
from dynamo_shop.tools.importer.columns import EXPORTED_VERSION
from dynamo_shop.tools.importer.contents import FileContents, Origin, StockedProduct
from dynamo_shop.tools.importer.drafts import derive_draft_id, hash_cells
from dynamo_shop.tools.importer.lookups import CatalogLookup
from dynamo_shop.tools.importer.merchant import SKU_CHARS, check_row_product
from dynamo_shop.tools.importer.names import fold_words, strip_options
from dynamo_shop.tools.importer.notes import LineNotes
from dynamo_shop.tools.importer.platforms.woocommerce import OVERRIDDEN
from dynamo_shop.tools.importer.price_notes import (
    FREE_WARNING,
    check_chargeable,
    list_price_notes,
    name_amount,
)
from dynamo_shop.tools.importer.priced_categories import PricedCategories
from dynamo_shop.tools.importer.prices import PERIOD, Prices
from dynamo_shop.tools.importer.progress import Progress
from dynamo_shop.tools.importer.records import ImportRecord, Known
from dynamo_shop.tools.importer.rows import NO_VARIANTS, BadRow, Row
from dynamo_shop.tools.importer.shelves import EXPORTED_STOCK, Shelf, parse_shelf
from dynamo_shop.tools.importer.spools import Spool, SpooledDict, open_scratch
from dynamo_shop.tools.importer.twins import TwinFinder, fold_options, hash_platform_key
from dynamo_shop.tools.importer.unrecorded import describe_count_risk, describe_draft_risk
from dynamo_shop.tools.importer.updates import RowContext, Update
from dynamo_shop.tools.importer.versions import PARTS, RowHistory, describe_kept, parse_history

_MASKABLE = [part for part in PARTS if part != "price"]
_UNKEYED = "CREATE TABLE unkeyed (name TEXT, at INTEGER, PRIMARY KEY (name, at)) WITHOUT ROWID"
_SAME_VARIANT = (
    "nothing tells this variant from that of line {}; "
    "give them different options, in columns such as `option 1 name` and `option 1 value`"
)
_TWIN = (
    "this may be the product {0!r} under another SKU; write {0!r} as the SKU to change it, "
    "or add that product's row to the file if they are different products"
)
_RESTORED = "warning: the product was removed, and this export puts it on sale again"
_NAMESAKE = "warning: a product with this name and another SKU is in the shop, and stays on sale"

Outcome = Literal["created", "updated", "unchanged", "removed", "unsold", "invalid", "left out"]


class Step(NamedTuple):
    """The writes for one row. An `unsold` row is one whose product the file cannot publish."""

    line: int
    outcome: Outcome
    product: Product
    only: tuple[str, ...] = ()
    """The fields that an update changes."""
    changes: tuple[tuple[int, Money], ...] = ()
    stock: int | None = None
    record: str | None = None
    """The encoded import record, if it changes."""
    version: str | None = None
    """Of the product that an export's row was merged with (versions.py); empty for a new one."""
    shelf: Shelf | None = None
    """The stock that an export's count was checked against."""


class ExportedCount(NamedTuple):
    """A step with a count from an export."""

    at: int
    shelf: Shelf
    """At the time of the export."""
    history: RowHistory | None
    record: ImportRecord


@dataclass
class Plan:
    steps: Spool[Step] = field(default_factory=Spool)
    """Begins with one step for each of the file's products."""
    problems: Spool[str] = field(default_factory=Spool)
    notes: LineNotes = field(default_factory=LineNotes)
    price_notes: LineNotes = field(default_factory=LineNotes)
    """The changes to what customers pay that the file asks for."""
    without_stock: int = 0
    """The number of new products for which neither the file nor the user gives a stock."""
    scheduled: int = 0
    """The number of products whose rows have a sale that has yet to start or end."""
    unrecorded_counts: Spool[int] = field(default_factory=Spool)
    """The steps with a count that a missing stock status may have overruled."""
    exported_counts: Spool[ExportedCount] = field(default_factory=Spool)

    def render_notes(self) -> list[str]:
        return [*self.price_notes.render(), *self.notes.render()]


class Planner:
    """Makes one plan. `currencies` are those in which the shop can sell; None means any."""

    def __init__(
        self,
        contents: FileContents,
        lookup: CatalogLookup,
        categories: PricedCategories,
        default_stock: int | None,
        currencies: Collection[str] | None,
    ) -> None:
        self._contents, self._lookup, self._categories = contents, lookup, categories
        self._default_stock, self._currencies = default_stock, currencies
        self._plan = Plan()
        self._taken = SpooledDict[str]()
        """The SKU of the row that has each id."""
        self._split_pools = SpooledDict[None]()
        """Pools of stock with a variant that the file seems to leave out, but does not."""
        self._has_whole_group = SpooledDict[bool]()
        """By group id, whether the file has every variant that the shop sells."""
        self._unkeyed = open_scratch(self, _UNKEYED)
        """The steps that create a product which the shop may have under another id."""
        self._new = Spool[int]()
        """The steps that create a product of which the shop has no trace."""
        self._undescribed = Spool[tuple[int, str]]()
        self._new_descriptions = SpooledDict[str]()
        """Both refer to a description by its group and its stored text."""
        self._outdated = SpooledDict[list[str]]()
        """By the SKU of a group's first row, the parts that have changed since the export."""
        self._twins = TwinFinder(contents.columns.platform)
        self._variants = SpooledDict[tuple[int, bool]]()
        """By what customers see of a variant, its step and whether the file changes that."""
        self._draft_risk = describe_draft_risk(contents.columns)
        self._count_risk = describe_count_risk(contents.columns)

    async def plan(self, progress: Progress) -> Plan:
        """Raises PeerFailed or InvalidArgument."""
        contents, steps = self._contents, self._plan.steps
        products = progress.track("products compared", contents.products, len(contents.products))
        async for parsed, origin in self._prefetch((p, p.product.product_id) for p in products):
            steps.append(await self._plan_row(parsed, origin))
        ids = progress.track("unsold products checked", contents.withdrawn, len(contents.withdrawn))
        async for _, origin in self._prefetch((None, id) for id in ids):
            if step := await self._plan_withdrawal(origin):
                steps.append(step)
        await self._remember_non_products()
        self._share_descriptions()
        await self._refuse_copies()
        await self._warn_of_drafts()
        for name, indexes in contents.stock_pools.items():
            await self._check_pool(indexes, name not in self._split_pools)
        return self._plan

    async def _prefetch[T](self, items: Iterable[tuple[T, str]]) -> AsyncIterator[tuple[T, Origin]]:
        waiting = ((item, self._contents.origins[id]) for item, id in items)
        while batch := list(islice(waiting, BATCH)):
            await self._lookup.prefetch(id for _, each in batch for id in self._list_ids(each))
            for pair in batch:
                yield pair

    def _list_ids(self, origin: Origin) -> list[str]:
        return [
            origin.id,
            origin.other_id,
            self._derive_draft_id(origin),
            *_list_respellings(origin),
        ]

    def _is_keyed(self, origin: Origin) -> bool:
        """A platform's own numbers identify a product only if it has no SKU."""
        is_local = origin.sku.isdecimal() or self._contents.columns.platform == "prestashop"
        return "sku" in origin.row.cells or bool(origin.sku and not is_local)

    def _derive_draft_id(self, origin: Origin) -> str:
        """A spreadsheet may have changed a SKU that is a number."""
        is_certain = self._is_keyed(origin) and not origin.sku.isdecimal()
        name = "" if is_certain else self._contents.columns.read_name(origin.row)
        return derive_draft_id(name)

    async def _find_id(self, origin: Origin) -> str:
        """Return the id that the row's product has, or gets."""
        row, id = origin.row, origin.id
        if await self._is_exact_id(origin.sku):
            return origin.sku
        if origin.other_id:
            long, plain = (id, origin.other_id) if row.shares_sku else (origin.other_id, id)
            known, sold = await self._lookup.get(long), (await self._lookup.get(plain)).sold
            if known.sold or known.record.left_out_by or (row.left_out and plain in self._taken):
                id = long
            elif row.shares_sku and sold and plain not in self._taken and self._fits(row, sold):
                id = plain
        elif not (await self._lookup.get(id)).stored:
            for other in _list_respellings(origin):
                id = other if (await self._lookup.get(other)).stored else id
        owner = (await self._lookup.get(id)).record.sku or self._taken.get(id, "")
        # An id that is more than a spelling of its SKU may be used as the SKU.
        is_own = owner in ("", origin.sku) or (origin.sku == id != cells.spell_id(owner))
        return id if is_own or not origin.sku else cells.distinguish_id(id, origin.sku)

    async def _is_exact_id(self, sku: str) -> bool:
        """The API accepts ids that an import would spell differently, such as `a:b`."""
        is_unusual = is_id(sku) and cells.spell_id(sku) != sku and not is_offer(sku)
        return is_unusual and bool((await self._lookup.get(sku)).stored)

    async def _find_sibling(self, sku: str) -> Product | None:
        id = sku if await self._is_exact_id(sku) else cells.spell_id(sku)
        return (await self._lookup.get(id)).sold

    def _fits(self, row: Row, product: Product) -> bool:
        """Return whether the row's name and options, as far as it has any, are the product's."""
        name, values = self._contents.columns.read_name(row), product.attributes.values()
        known = self._list_names(product)
        is_named = not name or fold_words(strip_options(name, values)) in known
        return is_named and {*row.options.values()} <= {*values}

    def _list_names(self, product: Product) -> set[str]:
        """A file without a name column may have the product's description instead."""
        names = {fold_words(strip_options(product.name, product.attributes.values()))}
        if self._contents.columns.name_field == "description" and product.description:
            names.add(fold_words(product.description))
        return names

    async def _plan_row(self, parsed: StockedProduct, origin: Origin) -> Step:
        drafts = self._contents.draft_cells.get(parsed.product.product_id)
        id = parsed.product.product_id = await self._find_id(origin)
        try:
            if id in self._taken:
                raise BadRow("sku", f"an earlier line also has the id {id!r}; change one")
            self._check_owner(origin, known := await self._lookup.get(id))
            self._taken[id] = origin.sku
            return await self._compare(parsed, origin, known, drafts)
        except BadRow as error:
            if origin.other_id:  # its product stays, whichever id it has
                self._taken.setdefault(origin.other_id, origin.sku)
            return self._refuse(origin.row.line, parsed.product, error)

    def _check_owner(self, origin: Origin, known: Known) -> None:
        """A product without a record may have another SKU or name that yields the same id."""
        self._check_draft(origin, known)
        row, sold = origin.row, known.sold
        if sold is None or not (name := self._contents.columns.read_name(row).lower()):
            return
        id, is_grouped = sold.product_id, "group" in row.cells
        problem = f"the id {id!r} belongs to {sold.name!r}"
        if not origin.sku:
            is_respelled = name != sold.name.lower() and cells.spell_id(sold.name.lower()) == id
            if is_respelled and not is_grouped and not row.options:
                raise BadRow("name", f"{problem}; add a `sku` column")
        elif not known.record.sku and origin.sku != id == cells.replace_characters(origin.sku):
            is_comparable = is_grouped or not sold.group_id
            if is_comparable and not self._fits(row, sold):
                raise BadRow("sku", f"{problem}; import it under that name once, or change the SKU")

    def _check_draft(self, origin: Origin, known: Known) -> None:
        """A draft on Shopify may be a copy of a product, with its SKU but another handle."""
        row, sold = origin.row, known.sold
        if sold is None or self._contents.columns.is_export:
            return
        if not (self._contents.columns.platform == "shopify" and "group" in row.cells):
            if known.record.draft_cells and not hash_cells(row).isdisjoint(
                known.record.draft_cells
            ):
                problem = f"the row may be that of a draft which had the SKU of {sold.name!r}"
                raise BadRow("sku", f"{problem}; add the column `Handle`")
        elif row.left_out and origin.other_id and sold.product_id == cells.spell_id(origin.sku):
            is_in_group = sold.group_id == cells.spell_id(row.cells["group"])
            if not (is_in_group if sold.group_id else self._fits(row, sold)):
                problem = f"the SKU {origin.sku!r} belongs to {sold.name!r}"
                remedy = "add that product's row, or remove it first with `sku` and `status` alone"
                raise BadRow("sku", f"{problem}, and this row may be a copy; {remedy}")

    async def _compare(
        self, parsed: StockedProduct, origin: Origin, known: Known, drafts: list[int] | None
    ) -> Step:
        (product, stock), row, stored = parsed, origin.row, known.stored
        id, record = product.product_id, known.record
        shelf = row.parse(EXPORTED_STOCK, parse_shelf)
        history = row.parse(EXPORTED_VERSION, parse_history, record)
        if stored is None:
            record = await self._recall_left_out(id, origin, record)
        elif history and not known.sold:
            self._plan.notes.add(describe_kept("status"), row.line)
            return Step(row.line, "unsold", product)
        context = RowContext(self._contents, row, record, self._plan.notes)
        if not known.sold and not context.may_publish(is_removed=stored is not None):
            return Step(row.line, "unsold", product)
        if stored is None:
            update, only = self._create(product, origin, record), tuple[str, ...]()
        else:
            first = await self._find_sibling(row.first_sku)
            update = context.update(stored, product, first, await self._joins(row, product, stored))
            if not self._contents.columns.is_export:
                await self._categories.keep_parts(stored.product, update.product)
            if history:
                update = self._merge(history, row, stored, update)
            if only := list_changed(stored, update):
                check_row_product(update.product)
            if "name" in only:
                self._twins.add_renamed(len(self._plan.steps), update.product)
        if not known.sold or "price" in only:
            self._check_currency(update.product)
            check_chargeable(Prices(from_message("price", update.product.price), update.changes))
        is_changed = not known.sold or bool({"name", "attributes", "group_id"} & {*only})
        self._check_distinct(update.product, row, is_changed)
        old = stored.product if stored else None
        for warning in await self._categories.list_warnings(old, update.product):
            self._plan.notes.add(warning, row.line)
        if stored:
            sku = origin.sku or id
            price = from_message("price", update.product.price)
            for note, detail in list_price_notes(sku, stored, update.product, update.changes):
                self._plan.price_notes.add(note, row.line, detail)
            # merchant.py notes a stated price.
            if not price.nanos and not known.sold and not product.HasField("price"):
                self._plan.notes.add(FREE_WARNING, row.line, name_amount(sku, price))
        if known.sold:
            self._track_description(row, known.sold, update.product)
        record = context.remember(product, update.product)
        record = record._replace(draft_cells=drafts or record.draft_cells)
        if key := hash_platform_key(self._contents.columns.platform, row):
            record = record._replace(platform_key=key)
        if "-" in id and not record.sku and (not known.sold or product.name):
            record = record._replace(sku=origin.sku)
        if self._contents.columns.is_export and known.sold:  # the merchant's own files stay valid
            record = known.record._replace(has_compare_price=record.has_compare_price)
        if history:
            history = history.add_update(update, only if stored else PARTS)
            record = record._replace(applied_edits=history.applied_edits)
            if stored and "price" not in only:
                record = record._replace(has_compare_price=known.record.has_compare_price)
        is_unrecorded = stored is not None and not known.record.is_complete
        if stock and is_unrecorded and self._count_risk:
            self._plan.unrecorded_counts.append(len(self._plan.steps))
        if shelf and stored and not known.sold:
            self._plan.notes.add(_RESTORED, row.line)
        if shelf and stock is not None:
            count = ExportedCount(len(self._plan.steps), shelf, history, record)
            self._plan.exported_counts.append(count)
        stock = self._default_stock if stock is None else stock
        self._plan.without_stock += stored is None and stock is None
        self._plan.scheduled += bool(update.changes and row.cells.keys() & PERIOD)
        return Step(
            row.line,
            "created" if not known.sold else "updated" if only else "unchanged",
            update.product,
            only if known.sold else (),
            update.changes if not known.sold or "price" in only else (),
            stock if context.states_stock() else None,
            _encode_change(known.record, record),
            version=(hash_message(stored) if stored else "") if history else None,
        )

    async def _recall_left_out(self, id: str, origin: Origin, record: ImportRecord) -> ImportRecord:
        """Add to a new product's record what kept it off sale under another id. Raises BadRow."""
        row, needed = origin.row, record.left_out_by
        if row.shares_sku and not needed:
            needed = (await self._lookup.get(origin.other_id)).record.left_out_by
        if not needed:
            needed = (await self._lookup.get(self._derive_draft_id(origin))).record.left_out_by
            needed = needed if "group" in row.cells else needed[:1]
        if needed and not self._is_complete(row):
            await self._check_not_parent(id)
        return record._replace(left_out_by=needed)

    def _merge(
        self, history: RowHistory, row: Row, stored: StoredProduct, update: Update
    ) -> Update:
        """Keep the edits that the shop has had since the export. Raises BadRow."""
        # A first row that was not merged, such as a removed product's, passes on nothing.
        outdated = self._outdated.get(row.first_sku, [*PARTS]) if row.first_sku else []
        inherited = row.copied.intersection(outdated)
        name, changed = self._contents.columns.read_name(row), list_changed(stored, update)
        if history.is_exported_name(name) and not {"attributes", "group_id"} & {*changed}:
            update.product.name = name  # a repeated option edit must not yield `Shirt (S) (XS)`
        update, kept = history.merge(stored, update, inherited)
        if not row.first_sku and {"sku", "group"} <= row.cells.keys():
            self._outdated[row.cells["sku"]] = kept
        for part in kept:
            if part not in inherited:
                self._plan.notes.add(describe_kept(PARTS[part]), row.line)
        return update

    def _create(self, product: Product, origin: Origin, record: ImportRecord) -> Update:
        row, contents = origin.row, self._contents
        if not (product.name and product.HasField("price")):
            problem = f"the shop has no product {origin.sku or origin.id!r}"
            if record.has_shared_sku:
                raise BadRow("sku", f"several products have the SKU {origin.sku!r}; use their ids")
            raise BadRow("sku", f"{problem}; a new one needs a name and a price")
        if not self._is_keyed(origin) or row.shares_sku or record.has_shared_sku:
            entry = fold_words(contents.columns.read_name(row)), len(self._plan.steps)
            self._unkeyed.execute("INSERT INTO unkeyed VALUES (?, ?)", entry)
        if not contents.has_exact_ids:
            name = contents.columns.read_name(row)
            trusts_names = bool(contents.columns.platform) or not origin.sku
            self._twins.add_unknown(
                len(self._plan.steps), product.product_id, origin, name, trusts_names
            )
        if self._draft_risk and not record.left_out_by:
            self._new.append(len(self._plan.steps))
        return Update(product, contents.prices.list_changes(row))

    def _track_description(self, row: Row, old: Product, new: Product) -> None:
        """An export has the variants' common description on one row, which need not stay first."""
        if not (self._contents.columns.is_export and old.group_id and old.description):
            return
        key = f"{old.group_id} {old.description}"
        if "description" not in row.cells or "description" in row.copied:
            self._undescribed.append((len(self._plan.steps), key))
        elif new.description != old.description:
            self._new_descriptions.setdefault(key, new.description)

    def _share_descriptions(self) -> None:
        for at, key in self._undescribed:
            text = self._new_descriptions.get(key)
            if text and (step := self._plan.steps[at]).outcome in ("updated", "unchanged"):
                step.product.description = text
                only = tuple(sorted({*step.only, "description"}))
                self._plan.steps[at] = step._replace(outcome="updated", only=only)

    def _check_distinct(self, product: Product, row: Row, is_changed: bool) -> None:
        """Refuse to make two variants that neither a customer nor a packer can tell apart."""
        if not product.group_id:
            return
        steps = self._plan.steps
        key = f"{product.group_id} {product.name} {fold_options(product.attributes)}"
        at, was_changed = self._variants.setdefault(key, (len(steps), is_changed))
        if at == len(steps):
            return
        if was_changed:
            self._revoke(at, "group", _SAME_VARIANT.format(row.line))
        if is_changed:
            raise BadRow("group", _SAME_VARIANT.format(steps[at].line))

    def _is_complete(self, row: Row) -> bool:
        """Return whether the row describes a product, rather than a change to one."""
        columns = self._contents.columns
        return "price" in columns.titles and bool(columns.read_name(row))

    async def _check_not_parent(self, id: str) -> None:
        ids = await self._lookup.list_variant_ids(id)
        if any(each not in self._taken and each not in self._contents.origins for each in ids):
            raise BadRow("sku", f"{id!r} is a group of variants; add the row of each variant")

    async def _check_unmatched(self, origin: Origin, id: str, known: Known) -> None:
        """A row that takes a product off sale must not miss it. Raises BadRow."""
        row, columns = origin.row, self._contents.columns
        if known.record.has_shared_sku and not (origin.other_id or row.has_parent):
            raise BadRow("sku", f"several products have the SKU {origin.sku!r}; use their ids")
        if row.left_out == NO_VARIANTS or not self._is_complete(row):
            await self._check_not_parent(id)
        if known.stored or known.record.left_out_by:
            return
        if not self._is_complete(row):
            raise BadRow("sku", f"the shop has no product {origin.sku or id!r} to take off sale")
        self._twins.add_unknown(len(self._plan.steps), id, origin, columns.read_name(row), True)

    async def _joins(self, row: Row, parsed: Product, stored: StoredProduct) -> bool:
        """A single row makes a product a variant only if the shop has others of its group."""
        if not row.is_variant or not row.is_alone or stored.product.group_id:
            return row.is_variant
        return bool(await self._lookup.list_variant_ids(parsed.group_id))

    def _check_currency(self, product: Product) -> None:
        known, code = self._currencies, product.price.currency_code
        if known is not None and code not in known:
            remedy = f"use one of {', '.join(known)}, or add a rate under /staff/currencies"
            raise BadRow("price", f"the shop has no exchange rate for {code}; {remedy}")

    def _refuse(self, line: int, product: Product, error: BadRow) -> Step:
        self._plan.problems.append(self._contents.columns.describe(line, error))
        return Step(line, "invalid", Product(product_id=product.product_id))

    async def _plan_withdrawal(self, origin: Origin) -> Step | None:
        """A removed product keeps its stock, and an import that publishes it restores it."""
        row, id = origin.row, await self._find_id(origin)
        if id in self._taken:
            return None
        known = await self._lookup.get(id)
        if origin.update and (sold := known.sold):
            unseen = sold.attributes.keys() - row.options.keys() - row.attributes.keys()
            if unseen if row.left_out == OVERRIDDEN else sold.group_id:
                if isinstance(origin.update, BadRow):
                    return self._refuse(row.line, sold, origin.update)
                self._split_pools[row.stock_pool] = None
                return await self._plan_row(origin.update, origin)
        self._taken[id] = origin.sku
        record = known.record._replace(sku=known.record.sku or origin.sku * ("-" in id))
        if not row.left_out:
            record = record._replace(has_shared_sku=True)
        elif known.sold or not record.left_out_by:
            is_copied = row.left_out_by[0] in row.copied
            record = record._replace(
                left_out_by=(*row.left_out_by, *[f"{row.left_out_by[0]} cell"] * is_copied),
                left_out_with=row.first_sku * is_copied,
            )
        try:
            if row.left_out == NO_VARIANTS and known.sold:
                raise BadRow("sku", f"{id!r} is a product; add the rows of its new variants")
            if row.left_out and not known.sold:
                await self._check_unmatched(origin, id, known)
            self._check_owner(origin, known)
            await self._check_inherited_removal(row, known.sold)
        except BadRow as error:
            return self._refuse(row.line, Product(product_id=id), error)
        outcome: Outcome = "removed" if known.sold else "left out"
        change = _encode_change(known.record, record)
        return Step(row.line, outcome, Product(product_id=id), record=change)

    async def _check_inherited_removal(self, row: Row, sold: Product | None) -> None:
        """A group's first row in a partial file need not be the one that speaks for the group."""
        if not (sold and sold.group_id and row.first_sku and row.copied & {*row.left_out_by[:1]}):
            return
        if sold.group_id not in self._has_whole_group:
            ids = await self._lookup.list_variant_ids(sold.group_id)
            self._has_whole_group[sold.group_id] = all(
                id in self._contents.origins or id in self._taken for id in ids
            )
        if not self._has_whole_group[sold.group_id]:
            problem = f"the cell is empty, and {row.first_sku!r} of its group is not sold"
            raise BadRow(row.left_out_by[0], f"{problem}; fill it in, or list all the variants")

    async def _remember_non_products(self) -> None:
        """A parent without its type looks like a new product, as does a draft without its SKU."""
        fields = self._contents.non_products
        waiting = (id for id in fields if id not in self._taken)
        while ids := list(islice(waiting, BATCH)):
            await self._lookup.prefetch(ids)
            for id in ids:
                if await self._lookup.get(id) == Known():
                    record = ImportRecord(left_out_by=fields[id]).encode()
                    step = Step(0, "left out", Product(product_id=id), record=record)
                    self._plan.steps.append(step)

    async def _refuse_copies(self) -> None:
        """A row whose SKU is lost or changed must not create a copy of its product.

        If such a file has no SKU column, its other new products may be copies or drafts too.
        """
        columns, remedy = self._contents.columns, "give the row its SKU, or a new one"
        has_unkeyed = bool(self._unkeyed.execute("SELECT 1 FROM unkeyed").fetchone())
        if not (has_unkeyed or self._twins.has_rows):
            return
        query = "SELECT at FROM unkeyed WHERE name BETWEEN ?1 AND ?1 || char(1114111)"
        has_namesakes = False
        async for sold, record in self._list_absent():
            for name in self._list_names(sold) if has_unkeyed else ():
                for (at,) in self._unkeyed.execute(query, (name,)):
                    id = self._contents.products[at].product.product_id
                    if self._fits(self._contents.origins[id].row, sold):
                        has_namesakes = True
                        problem = f"the product {sold.product_id!r} has this name; {remedy}"
                        self._revoke(at, columns.name_field, problem)
            for at, refuses in self._twins.take_matches(sold, record.platform_key):
                if refuses:
                    self._revoke(at, "sku", _TWIN.format(sold.product_id))
                else:
                    self._plan.notes.add(_NAMESAKE, self._plan.steps[at].line)
        if has_namesakes and "sku" not in columns.titles:
            for (at,) in self._unkeyed.execute("SELECT at FROM unkeyed ORDER BY at"):
                problem = f"the file's other products have SKUs in the shop; {remedy}"
                self._revoke(at, columns.name_field, problem)

    async def _list_absent(self) -> AsyncIterator[tuple[Product, ImportRecord]]:
        """Yield the products on sale that the file lacks, with their records if rows need them."""
        async for page in self._lookup.scan_pages():
            absent = {
                each.product_id: each
                for each in page
                if each.product_id not in self._taken and not is_offer(each.product_id)
            }
            recorded = {
                id for id in absent if self._twins.needs_records and not absent[id].group_id
            }
            await self._lookup.prefetch(recorded)
            for id, product in absent.items():
                yield product, (await self._lookup.get(id) if id in recorded else Known()).record

    async def _warn_of_drafts(self) -> None:
        """Without records, a draft that was left out looks like a new product."""
        if self._draft_risk and self._new and await self._lookup.lacks_records():
            for at in self._new:
                if (step := self._plan.steps[at]).outcome == "created":
                    self._plan.notes.add(self._draft_risk, step.line)

    def _revoke(self, at: int, field: str, problem: str) -> None:
        if (step := self._plan.steps[at]).outcome != "invalid":
            self._plan.steps[at] = self._refuse(step.line, step.product, BadRow(field, problem))

    async def _check_pool(self, indexes: list[int], is_whole: bool) -> None:
        """Shared units can be divided only among all the variants that share them."""
        steps = {at: self._plan.steps[at] for at in indexes}
        group_id = max(step.product.group_id for step in steps.values())
        ids = await self._lookup.list_variant_ids(group_id) if group_id else []
        sold = [step for step in steps.values() if step.outcome in ("updated", "unchanged")]
        is_whole &= all(step.stock is not None for step in sold)
        if not is_whole or any(id not in self._taken for id in ids):
            for at, step in steps.items():
                if step.stock is not None:
                    note = "the shared stock stays; it needs the rows of all variants in the shop"
                    self._plan.notes.add(note, step.line)
                    self._plan.steps[at] = step._replace(stock=None)


def _list_respellings(origin: Origin) -> list[str]:
    """Return the ids of both encodings of a SKU's accents."""
    if origin.sku.isascii() or origin.row.shares_sku or len(origin.sku) >= SKU_CHARS:
        return []
    return [cells.spell_id(unicodedata.normalize(form, origin.sku)) for form in ("NFC", "NFD")]


def list_changed(stored: StoredProduct, update: Update) -> tuple[str, ...]:
    old, new = stored.product, update.product
    changed = [name for name in _MASKABLE if getattr(old, name) != getattr(new, name)]
    future = tuple((p.at_ms, from_message("price", p.price)) for p in stored.scheduled_prices)
    if (old.price, old.regular_price, future) != (new.price, new.regular_price, update.changes):
        changed.append("price")
    return tuple(changed)


def _encode_change(old: ImportRecord, new: ImportRecord) -> str | None:
    return None if (text := new.encode()) == old.encode() else text
