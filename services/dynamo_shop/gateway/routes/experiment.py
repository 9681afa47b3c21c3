"""A/B experiments."""

from dynamo_protos.shop.experiment_pb2 import ExposeRequest, Exposure
from dynamo_shop.gateway.route import VISITOR_ID, Route
from dynamo_shop.gateway.routes.clickstream import refuses_tracking
from dynamo_shop.gateway.visit import Visit


async def _expose(visit: Visit, request: ExposeRequest) -> Exposure:
    if refuses_tracking(visit):
        return Exposure(experiment_id=request.experiment_id)
    exposure: Exposure = await visit.call("experiment.Expose", request)
    return exposure


LIST_EXPERIMENTS = Route(
    "GET /api/admin/experiments", "experiment.ListExperiments", "administer", "List experiments."
)
GET_RESULTS = Route(
    "GET /api/admin/experiments/{experiment_id}/results",
    "experiment.GetResults",
    "administer",
    "Get each variant's conversion rate, and the sample ratio check.",
)
ROUTES = (
    Route(
        "POST /api/experiments/{experiment_id}/exposure",
        "experiment.Expose",
        "use_cart",
        "Get the caller's variant, and record that it was shown.",
        bind={"visitor_id": VISITOR_ID},
        handler=_expose,
    ),
    LIST_EXPERIMENTS,
    GET_RESULTS,
    Route(
        "PUT /api/admin/experiments/{experiment_id}",
        "experiment.PutExperiment",
        "administer",
        "Create, start or stop an experiment.",
        accept=("variants", "running"),
    ),
    Route(
        "DELETE /api/admin/experiments/{experiment_id}",
        "experiment.DeleteExperiment",
        "administer",
        "Delete an experiment.",
    ),
)
