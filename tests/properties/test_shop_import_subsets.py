"""After a full import, a file with some of its rows and columns changes nothing, or is refused.

Each export has variants, sales, products that are not sold, and columns that overrule others.
"""

import csv
import io
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest
from plugins.example_counts import scale_examples
from shop.imports import running_merchant

from dynamo_shop.domain.errors import InvalidArgument

pytestmark = pytest.mark.slow

SHEET = """\
sku,name,description,summary,price,currency,sale price,sale price effective date,stock,status,\
category,brand,image,weight (kg),group id,color,size,featured
shirt-S,Shirt,Linen,Light,30,EUR,,,4,active,Tops,Acme,/s.jpg,0.2,shirt,Red,S,yes
shirt-M,,Roomy,,30,EUR,25,2030-06-01/2030-06-30,5,,,Bolt,/m.jpg,0.3,shirt,Red,M,
shirt-L,,,,32,EUR,,,0,,,,,0.4,shirt,Blue,L,
PIPE 1/2,Pipe,,Copper,4,,3,2030-07-01/2030-07-31,7,active,Parts,,,1,,,,
PIPE 1-2,Pipe,Steel,,6,,5,2020-01-01/2020-01-31,8,,Parts,,,2,,,,no
idea,Idea,,,1,,,,1,draft,,,,,,,,
"""
SHOPIFY = """\
Handle,Title,Body (HTML),Vendor,Product Category,Type,Published,Option1 Name,Option1 Value,\
Option2 Name,Option2 Value,Variant SKU,Variant Grams,Variant Inventory Tracker,\
Variant Inventory Qty,Variant Price,Variant Compare At Price,Image Src,Image Position,Gift Card,\
Variant Image,Status
tee,Tee,<p>Soft</p>,Acme,Apparel > Shirts,Top,true,Size,S,Color,Red,T-S,200,shopify,3,9,12,\
/1.jpg,1,false,,active
tee,,,,,,,,M,,Red,T-M,210,shopify,4,9,,/2.jpg,2,,/red.jpg,
tee,,,,,,,,M,,Blue,,220,shopify,5,11,,/3.jpg,3,,,
tee,,,,,,,,,,,,,,,,,/4.jpg,4,,,
boot,Boot,,Bolt,,Shoe,true,Size,40,,,B,900,shopify,1,50,,,,false,,active
boot,,,,,,,,41,,,B,950,shopify,2,55,,,,,,
mug,Mug,Tall,,,,true,Title,Default Title,,,,300,shopify,6,5,7,/5.jpg,1,false,,active
mug,,,,,,,,,,,,,,,,,/6.jpg,2,,,
map,Map,,,,,true,Title,Default Title,,,M,10,,8,4,,,,false,,active
map-copy,Map copy,,,,,true,Title,Default Title,,,M,10,,0,1,,,,false,,draft
old,Old,,,,,true,Size,S,,,O-S,10,shopify,1,2,,,,false,,archived
old,,,,,,,,L,,,O-L,10,shopify,1,2,,,,,,
card,Card,,,,,true,Value,10,,,C,0,,,10,,,,true,,active
"""
WOOCOMMERCE = """\
ID,Type,SKU,Name,Published,Is featured?,Visibility in catalog,Short description,Description,\
Date sale price starts,Date sale price ends,In stock?,Stock,Weight (kg),Sale price,Regular price,\
Categories,Images,Parent,Attribute 1 name,Attribute 1 value(s),Attribute 2 name,\
Attribute 2 value(s)
1,variable,rope,Rope,1,1,visible,Hemp,'- Hemp\\nStrong,,,1,7,2,,,Nets &amp; Ropes,/r.jpg,,\
Length,"1 m, 3 m, 9 m",Color,"Red, Blue"
2,variation,R1,Rope - 1 m,1,0,visible,,,,,1,parent,,,5,,,rope,Length,1 m,Color,
3,variation,R3,"Rope - 3 m, Red",1,0,visible,,Own,2030-07-01,2030-07-31,1,parent,4,6,8,,/3.jpg,\
rope,Length,3 m,Color,Red
4,variation,,"Rope - 3 m, Blue",1,0,visible,,,,,1,5,,,9,,,id:1,Length,3 m,Color,Blue
5,simple,salt,Salt &amp; pepper,1,1,visible,Fine,,,2030-06-30,1,2,1,3,4,Food,"/a.jpg, /b.jpg",,\
Origin,Bolivia,Grain,Fine
6,simple,jam,Jam,1,0,visible,,Sweet\\nRed,2020-01-01,2020-01-31,0,9,1,2,3,Food,,,,,,
7,simple,pin,Pin,1,0,hidden,,,,,1,1,,,2,,,,,,,
8,variable,cap,Cap,0,0,visible,,,,,1,,,,,,,,Size,S,,
9,variation,cap-s,Cap - S,1,0,visible,,,,,1,3,,,6,,,cap,Size,S,,
10,external,ext,Elsewhere,1,0,visible,,,,,1,,,,5,,,,,,,
"""
MAGENTO = """\
sku,store_view_code,product_type,categories,name,description,short_description,weight,\
product_online,visibility,price,special_price,special_price_from_date,special_price_to_date,qty,\
is_in_stock,manage_stock,base_image,additional_images,additional_attributes,configurable_variations
T-S,,simple,,Tee-S,,,0.5,1,Not Visible Individually,20,15,2030-06-01,2030-06-30,4,1,1,,,color=Red,
T-L,,simple,,Large tee (internal),,,0.6,1,Not Visible Individually,22,,,,9,0,1,/l.jpg,,,
T-X,,simple,,Tee-X,,,0.5,2,Not Visible Individually,22,,,,9,1,1,,,,
T,,configurable,Default Category/Men/Tops,Tee,Soft,Short,,1,"Catalog, Search",20,,,,0,1,1,/t.jpg,,\
manufacturer=Acme,"sku=T-S,size=S|sku=T-L,size=L|sku=T-X,size=X"
BAG,,simple,Default Category/Gear,Bag,Big,Small,1,1,Catalog,30,25,2020-01-01,2020-01-31,3,1,1,\
/b.jpg,/c.jpg,"manufacturer=Bolt,material=Wool",
PART,,simple,,Part,,,1,1,Not Visible Individually,2,,,,9,1,1,,,,
KIT,,bundle,,Kit,,,1,1,Catalog,50,,,,0,1,1,,,,
FILM,,virtual,,Film,,Long,,1,Catalog,3,,,,5,1,0,,,,
"""
PRESTASHOP = """\
Product ID,Active (0/1),Name *,"Categories (x,y,z...)",Price tax excluded,Price tax included,\
Discount amount,Discount percent,Discount from (yyyy-mm-dd),Discount to (yyyy-mm-dd),Reference #,\
Manufacturer,Unit price,Weight,Quantity,Visibility,Summary,Description,\
"Available for order (0 = No, 1 = Yes)","Image URLs (x,y,z...)",Feature(Name:Value:Position)
1,1,Tea,"Food,Drinks",10,12,2,50,2030-06-01,2030-07-01,TEA,Acme,0.05,0.1,4,both,Hot,Black,1,/a.jpg,\
Origin:Assam:1
2,1,Pot,Home,20,24,,25,2030-08-01,2030-09-01,POT,,,1,5,both,Round,,1,,
3,1,Cup,Home,5,6,,10,2020-01-01,2020-02-01,CUP,,,1,6,catalog,,,1,,
4,0,Off,,1,2,,,,,OFF,,,,1,both,,,1,,
5,1,Unseen,,1,2,,,,,UNS,,,,1,none,,,1,,
6,1,Shown,,1,2,,,,,SHO,,,,1,both,,,0,,
"""
FEED = """\
id,title,description,price,sale_price,sale_price_effective_date,availability,\
quantity_to_sell_on_facebook,product_type,google_product_category,image_link,\
additional_image_link,item_group_id,size,color,shipping_weight,status
a,Hat,Felt,9.00 EUR,7.00 EUR,2030-06-01T00:00Z/2030-07-01T00:00Z,in stock,3,Hats,Apparel,/a.jpg,\
/b.jpg,hat,S,Red,0.2 kg,active
b,Hat,Felt,9.00 EUR,,,out of stock,4,Hats,Apparel,,,hat,L,Red,8 oz,active
c,Cap,,5.00 EUR,4.00 EUR,2030-08-01T00:00Z/2030-09-01T00:00Z,in stock,5,,Apparel,,/c.jpg,cap,M,,,
d,Gone,,5.00 EUR,,,in stock,1,,,,,,,,,archived
"""
EXPORTS = {
    "sheet": (SHEET, 5, {}),
    "shopify": (SHOPIFY, 7, {}),
    "woocommerce": (WOOCOMMERCE, 6, {}),
    "magento": (MAGENTO, 4, {"weight_unit": "kg"}),
    "prestashop": (PRESTASHOP, 3, {"weight_unit": "kg", "tax": "included"}),
    "feed": (FEED, 3, {}),
}
"""The text, the number of products that it sells, and the options that it needs."""
KEYS = ("sku", "SKU", "Variant SKU", "Handle", "Product ID", "id")
STATUSES = ("status", "Status", "Published", "product_online", "Active (0/1)")


def draw_subsets(text: str, rng: Random) -> Iterator[str]:
    """Yield each row alone, the file without each column, and random parts of it."""
    header, *rows = csv.reader(io.StringIO(text))
    columns = range(len(header))
    parts = [([row], list(columns)) for row in rows]
    parts += [(rows, [at for at in columns if at != dropped]) for dropped in columns]
    for _ in range(scale_examples(40)):
        row_share, column_share = rng.choice((0.2, 0.5, 1)), rng.choice((0.2, 0.5, 0.85))
        kept = [at for at in columns if rng.random() < column_share]
        parts.append(([row for row in rows if rng.random() < row_share], kept))
    for key in filter(header.__contains__, KEYS):
        kept = [at for at in columns if header[at] != key and header[at] not in STATUSES]
        parts += [([row], kept) for row in rows]
    for chosen, kept in parts:
        csv.writer(file := io.StringIO()).writerows(
            [r[at] for at in kept] for r in (header, *chosen)
        )
        yield file.getvalue()


@pytest.mark.rotating
@pytest.mark.parametrize("platform", EXPORTS)
async def test_a_part_of_an_export_changes_nothing(platform: str, tmp_path: Path) -> None:
    (text, sold, options), rng = EXPORTS[platform], Random(platform)
    async with running_merchant(tmp_path) as merchant:
        assert not (await merchant.load(text, **options)).problems
        before, accepted, subsets = await merchant.read(), 0, list(draw_subsets(text, rng))
        assert len(before) == sold
        for subset in subsets:
            with suppress(InvalidArgument):
                result = await merchant.load(subset, reset=rng.random() < 0.7, **options)
                assert result.counts.keys() <= {"unchanged", "unsold", "invalid"}, subset
                assert not any("warning" in note for note in result.notes), subset
                accepted += "unchanged" in result.counts
            assert await merchant.read() == before, subset
        assert accepted > len(subsets) // 3, "refusing everything would pass too"


@pytest.mark.rotating
@pytest.mark.parametrize("platform", EXPORTS)
async def test_the_shops_own_export_changes_nothing(platform: str, tmp_path: Path) -> None:
    text, sold, options = EXPORTS[platform]
    async with running_merchant(tmp_path) as merchant:
        await merchant.load(text, **options)
        before, file = await merchant.read(), await merchant.export()
        assert await merchant.load_file(file, reset=True) == ({"unchanged": sold}, [], [])
        for subset in draw_subsets(file.read_text("utf-8-sig"), Random(platform)):
            if platform == "shopify" and "sale price" in subset and "compare" not in subset:
                continue  # an empty sale price alone ends a reduction
            with suppress(InvalidArgument):
                await merchant.load(subset, reset=True)
            assert await merchant.read() == before, subset
