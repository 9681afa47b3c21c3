"""Take the sample products off sale."""

from dynamo_protos.shop import catalog_pb2, catalog_pb2_grpc
from dynamo_shop.domain.products.samples import read_sample_products, select_samples
from dynamo_shop.runtime.peers import Peers, call_with_retries
from dynamo_shop.util.deadline import Deadline

TIMEOUT_MS = 60_000


async def withdraw_samples(peers: Peers) -> None:
    """Raises PeerFailed or Indeterminate. It is safe to repeat."""
    catalog = peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
    deadline = Deadline(TIMEOUT_MS)
    ids = [each["id"] for each in read_sample_products()]
    request = catalog_pb2.BatchGetProductsRequest(product_ids=ids)
    on_sale = await call_with_retries(catalog.BatchGetProducts, request, deadline)
    for id in select_samples(on_sale.products):
        removal = catalog_pb2.DeleteProductRequest(product_id=id)
        await call_with_retries(catalog.DeleteProduct, removal, deadline)
