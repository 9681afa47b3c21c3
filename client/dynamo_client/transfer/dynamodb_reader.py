"""Turn the records of an import file into the items of a DynamoDB table."""

from collections.abc import Sequence

from dynamo.codecs.values import MSGPACK
from dynamo.errors import InvalidRequest
from dynamo.toolkit.inputs.parquet_columns import list_added_fields
from dynamo.toolkit.inputs.records import Record, find_field, list_fields, respell_fields
from dynamo.toolkit.inputs.source import Source
from dynamo.toolkit.inputs.wrapped_rows import KeyedRow
from dynamo.transactions.table_model import DynamoDBModel
from dynamo_client.transfer.key_fields import unwrap_id
from dynamo_client.transfer.reader import ImportOptions, RowReader, parse_export_record
from dynamo_client.transfer.rows import FIELDS, Row
from dynamo_client.transfer.transactional import decode_row

_PARQUET_COLUMNS = {"key", "sort_key", "values", "payloads", "expires_at"}


class DynamoDBReader(RowReader):
    """Reads DynamoDB JSON, rows of `dynamo export`, and records that have the key attributes."""

    _has_exact_numbers = True

    def __init__(self, options: ImportOptions, model: DynamoDBModel) -> None:
        """Raises InvalidRequest if the options name other keys than the table's."""
        super().__init__(options, named_fields=model.named_fields)
        self._model, self._names = model, model.schema.names
        self._is_key_chosen = True
        self._key_hint = f"each record needs the key of {model.info.name}: {', '.join(self._names)}"
        given = [name for name in (options.key, options.sort_key) if name is not None]
        if given != [*self._names[: len(given)]]:
            raise InvalidRequest(f"{self._key_hint}; omit --key and --sort-key")

    def _list_headers(self) -> list[Sequence[str]]:
        return [self._names, ["key", "value"]]

    def _build_row(self, source: Source, record: Record, is_item: bool) -> Row:
        if is_item:
            item = self._model.build_item(record)
        elif isinstance(record, KeyedRow) and find_field(record, self._names[0]) is None:
            item = self._model.build_item(self._respell(source, record), (record.id, ""))
        elif not isinstance(record, KeyedRow) and self._is_export_row(source, record):
            row = self._apply_options(parse_export_record(source, record))
            item = self._model.build_item(decode_row(row, self._model), row[:2])
        else:
            item = self._model.build_item(self._prepare_record(source, record))
        return Row(item.key, item.sort_key, (MSGPACK.encode(item.value),))

    def _is_export_row(self, source: Source, record: Record) -> bool:
        if find_field(record, "value_format"):
            return source.format != "json" and find_field(record, "key_base64") is not None
        if source.format == "parquet" and record.keys() >= _PARQUET_COLUMNS:
            return True
        fields = respell_fields(record, FIELDS).keys() - (list_added_fields(record) - set(FIELDS))
        has_key = find_field(record, self._names[0]) is not None
        return not has_key and bool(fields & {"key", "key_base64"}) and fields <= set(FIELDS)

    def _prepare_record(self, source: Source, record: Record) -> Record:
        record = self._respell(source, record)
        if source.format in ("text", "xlsx"):  # as in DynamoDB's import, an empty cell is absent
            record = {name: cell for name, cell in record.items() if cell not in (None, "")}
        for name in self._names:
            if record.get(name) in (None, ""):
                raise InvalidRequest(
                    f"the key attribute `{name}` is missing or empty; the record has "
                    f"{list_fields(record) or 'no fields'}"
                )
        return record | {name: unwrap_id(record[name]) for name in self._names}
