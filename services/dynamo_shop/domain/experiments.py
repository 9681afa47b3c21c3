"""The experiment that chooses the recommendation method."""

from dynamo_protos.shop.recommendation_pb2 import RecommendationMethod
from dynamo_shop.domain.json_messages import get_enum_names

METHOD_EXPERIMENT = "recommendations"
METHODS: dict[str, RecommendationMethod.ValueType] = {
    name: RecommendationMethod.ValueType(number)
    for number, name in get_enum_names(RecommendationMethod.DESCRIPTOR).items()
    if number
}
"""Its possible variants."""
