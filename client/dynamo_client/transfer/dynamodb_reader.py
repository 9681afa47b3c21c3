"""Turn the records of an import file into the items of a DynamoDB table."""

from collections.abc import Iterator, Sequence

from dynamo.codecs.values import MSGPACK
from dynamo.errors import InvalidRequest
from dynamo.inputs.dynamodb import extract_items
from dynamo.inputs.records import Record, find_field, list_fields, read_records, respell_fields
from dynamo.inputs.source import Source
from dynamo.table_model import DynamoDBModel
from dynamo_client.transfer.reader import ImportOptions, RowReader, parse_export_record
from dynamo_client.transfer.rows import FIELDS, Row
from dynamo_client.transfer.transactional import decode_row

_PARQUET_COLUMNS = {"key", "sort_key", "values", "payloads", "expires_at"}


class DynamoDBReader(RowReader):
    """Reads DynamoDB JSON, rows of `dynamo export`, and records that have the key attributes."""

    def __init__(self, options: ImportOptions, model: DynamoDBModel) -> None:
        """Raises InvalidRequest if the options name other keys than the table's."""
        super().__init__(options, named_fields=model.named_fields)
        self._model, self._names = model, model.schema.names
        self._key_hint = f"each record needs the key of {model.info.name}: {', '.join(self._names)}"
        given = [name for name in (options.key, options.sort_key) if name is not None]
        if given != [*self._names[: len(given)]]:
            raise InvalidRequest(f"{self._key_hint}; omit --key and --sort-key")

    def _read_records(self, source: Source) -> Iterator[tuple[int, Record]]:
        headers: list[Sequence[str]] = [self._names, ["key", "value"]]
        return read_records(source, *headers, exact_numbers=True)

    def _parse_rows(self, source: Source, record: Record) -> Iterator[Row | None]:
        try:
            items = extract_items(record)
        except ValueError as error:
            raise InvalidRequest(str(error)) from None
        for each in [record] if items is None else items:
            self._count += 1
            if self._count <= self._options.skip:
                yield None
                continue
            if items is not None:
                item = self._model.build_item(each)
            elif self._is_export_row(source, each):
                row = self._apply_options(parse_export_record(source, each))
                item = self._model.build_item(decode_row(row, self._model), row[:2])
            else:
                item = self._model.build_item(self._prepare_record(source, each))
            row = Row(item.key, item.sort_key, (MSGPACK.encode(item.value),))
            self._track_key(row)
            yield row

    def _is_export_row(self, source: Source, record: Record) -> bool:
        if find_field(record, "value_format"):
            return source.format != "json" and find_field(record, "key_base64") is not None
        if source.format == "parquet" and record.keys() >= _PARQUET_COLUMNS:
            return True
        fields = respell_fields(record, FIELDS).keys()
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
        return record
