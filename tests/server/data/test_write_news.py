"""Which large writes make a dashboard read the log again."""

from rewinddb.server.data.write_news import COMMIT_MS, DAY_MS, FOLLOWED_MS, WriteNews

HOUR_MS = 3_600_000


def test_script_is_followed_to_its_end_but_steady_traffic_is_not():
    written = {"script": HOUR_MS}
    news = WriteNews(written.get)
    news.note("script", HOUR_MS)
    assert news.latest_ms(HOUR_MS) < news.latest_ms(HOUR_MS + COMMIT_MS) == news.latest_ms(HOUR_MS + 5000) == HOUR_MS
    for passed_ms in range(10_000, 10 * FOLLOWED_MS, 10_000):
        written["script"] = now_ms = HOUR_MS + passed_ms
        news.note("script", now_ms)
        assert news.latest_ms(now_ms + COMMIT_MS) == min(now_ms, HOUR_MS + FOLLOWED_MS)


def test_hourly_job_is_news_twice_a_day():
    news, seen = WriteNews(lambda statement: 0), set()
    for now_ms in range(HOUR_MS, 2 * DAY_MS, HOUR_MS):
        news.note("job", now_ms)
        seen.add(news.latest_ms(now_ms + 1000) // HOUR_MS)
    assert seen == {1, 2, 25, 26}
