"""Caches whose keys are long, and whose values are large."""

from threading import Event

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


def launchdarkly(urls):
    """Its feature store replaces all flags in one MULTI. The clients of the other nodes read them meanwhile."""
    from ldclient.feature_store import CacheConfig
    from ldclient.integrations import Redis
    from ldclient.versioned_data_kind import FEATURES, SEGMENTS

    stores = [Redis.new_feature_store(url, caching=CacheConfig.disabled()) for url in urls[:3]]
    names, is_done = [f"flag{number}" for number in range(260)], Event()

    def update(version):
        flags = {name: {"key": name, "version": version, "on": False, "variations": [True, False]} for name in names}
        stores[0].init({FEATURES: flags, SEGMENTS: {}})

    def work(store):
        seen = set()  # how many flags, of how many versions, and whether one was found alone
        try:
            for version in range(2, 21) if store is stores[0] else ():
                update(version)
            while store is not stores[0] and not is_done.is_set():
                versions = [flag["version"] for flag in store.all(FEATURES).values()]
                seen.add((len(versions), len(set(versions)), store.get(FEATURES, names[-1]) is not None))
        finally:
            is_done.set()
        return sorted(seen)

    update(1)
    return {"seen": together(work, stores), "last version": stores[2].get(FEATURES, names[0])["version"]}
