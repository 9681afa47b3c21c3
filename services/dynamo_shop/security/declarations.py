"""Every service of a secured shop, including those that `dynamo-shop serve` does not run."""

from dynamo_shop.runtime.service import Service
from dynamo_shop.services import SERVICES
from dynamo_shop.simulated.provider.servicer import DECLARATION as PROVIDER
from dynamo_shop.vault.encryption import KEY_BYTES
from dynamo_shop.vault.servicer import vault_service

ALL_SERVICES: tuple[Service, ...] = (*SERVICES.values(), vault_service(bytes(KEY_BYTES)), PROVIDER)
"""For their names, tables and peers only."""
