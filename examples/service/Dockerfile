# docs/guides/service.md builds this from the directories python and examples/service.
FROM python:3.11
COPY python /tmp/python
RUN pip install --no-cache-dir --constraint /tmp/python/requirements-test.txt '/tmp/python[sandboxes]' \
    fastapi pyte uvicorn websockets
COPY --chown=1000 examples/service /srv
WORKDIR /srv
USER 1000
# On loopback, only `kubectl port-forward` reaches the service. On any other address, a sandbox could call it in any
# user's name, so first add authentication to app.py.
CMD ["uvicorn", "app:app", "--host=127.0.0.1", "--port=8000"]
