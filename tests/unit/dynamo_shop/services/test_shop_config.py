"""Run-time settings and feature flags."""

import grpc
import pytest
from shop.server import running_shop

from dynamo_protos.shop import config_pb2, config_pb2_grpc
from dynamo_shop.domain.errors import Degraded, InvalidArgument
from dynamo_shop.domain.settings import Feature, Setting
from dynamo_shop.runtime.flags import Flags, refresh_config
from dynamo_shop.runtime.peers import Peers

NAME = Feature.SUGGESTIONS.value.name


def _set(shop, **fields):
    config = config_pb2_grpc.ConfigServiceStub(shop.channel)
    return config.SetSetting(config_pb2.SetSettingRequest(**fields), timeout=30)


async def test_flag_reaches_another_process_and_outlives_the_config_service():
    flags = Flags()
    async with (
        running_shop(names=["config"]) as shop,
        Peers(f"127.0.0.1:{shop.server.port}") as peers,
    ):
        for value, expected in (("false", False), ("", True), (" FALSE ", False)):
            await _set(shop, name=NAME, value=value)
            await refresh_config(flags, peers)
            assert flags.is_enabled(Feature.SUGGESTIONS) is expected
        await shop.server.stop(0)
        await refresh_config(flags, peers)
    with pytest.raises(Degraded):
        flags.require(Feature.SUGGESTIONS)
    flags.require(Feature.RECOMMENDATIONS)


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"name": "feature.checkout", "value": "false"}, "INVALID_ARGUMENT"),
        ({"name": NAME, "value": "maybe"}, "INVALID_ARGUMENT"),
        ({"name": NAME, "value": "false", "expected_version": 7}, "FAILED_PRECONDITION"),
    ],
)
async def test_bad_change_is_rejected_and_stores_nothing(fields, code):
    async with running_shop(names=["config"]) as shop:
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await _set(shop, **fields)
        assert raised.value.code().name == code
        assert not shop.tables.dump()["shop_config"]


@pytest.mark.parametrize("text", ["nan", "inf", "-1", "11", "ten"])
def test_number_outside_its_range_is_rejected(text):
    setting = Setting("delay_s", 1.0, "", 0, 10, ())
    assert setting.parse("2.5") == 2.5
    with pytest.raises(InvalidArgument):
        setting.parse(text)


def test_a_whole_number_beyond_a_floats_range_is_rejected():
    with pytest.raises(InvalidArgument):
        Setting("count", 1, "", 0, 10, ()).parse("9" * 400)
