"""Caches whose keys are long, and whose values are large."""

from racing import together

PATH = "/search/" + "word-" * 200
PAGE = "<p>text</p>" * 300_000


def flask_caching(urls):
    from flask import Flask
    from flask_caching import Cache

    rendered = []

    def client_of(url):
        app = Flask(__name__)
        cache = Cache(app, config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": url})

        @app.get("/search/<words>")
        @cache.cached(timeout=600)
        def search(words):
            rendered.append(words)
            return PAGE

        return app.test_client()

    clients = list(map(client_of, urls))
    clients[0].get(PATH)
    pages = together(lambda client: client.get(PATH).text, clients, 2)
    return {"rendered": len(rendered), "right": pages.count(PAGE)}


def dogpile_cache(urls):
    from dogpile.cache import make_region

    rendered = []

    def render():
        rendered.append(PATH)
        return PAGE

    arguments = {"distributed_lock": True, "thread_local_lock": False, "lock_timeout": 60, "redis_expiration_time": 600}
    regions = [make_region().configure("dogpile.cache.redis", arguments={"url": url, **arguments}) for url in urls]
    pages = together(lambda region: region.get_or_create(PATH, render), regions, 2)
    regions[0].delete(PATH)
    return {
        "rendered": len(rendered),
        "right": pages.count(PAGE),
        "left": sum(bool(each.get(PATH)) for each in regions),
    }


def beaker(urls):
    """It shortens a long key, but neither a namespace nor the name of its lock."""
    from beaker.cache import Cache

    caches = [Cache("pages" * 20, type="ext:redis", url=url, expire=600) for url in urls]
    caches[0].put(PATH, PAGE)
    pages = together(lambda cache: cache.get(PATH, createfunc=str), caches, 2)
    made = together(lambda cache: cache.get(PATH + "?new", createfunc=lambda: PAGE), caches)
    caches[1].clear()
    return {"right": pages.count(PAGE), "made": made.count(PAGE), "left": sum(PATH in cache for cache in caches)}
