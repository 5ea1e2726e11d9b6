"""Runs a function under a lock, including the code that runs only after its call has returned."""

from __future__ import annotations

import contextlib
import functools
import inspect
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator, Iterator
from typing import Any

# Makes a context manager, for `with` or `async with`, that holds the lock.
Hold = Callable[[], Any]


def _wrap_generator(hold: Hold, function: Callable[..., Any]) -> Callable[..., Any]:
    def wrapper(*arguments: object, **keywords: object) -> Generator[object, object, object]:
        with hold():
            return (yield from function(*arguments, **keywords))

    return wrapper


def _wrap_async_generator(hold: Hold, function: Callable[..., Any]) -> Callable[..., Any]:
    async def wrapper(*arguments: object, **keywords: object) -> AsyncGenerator[object, object]:
        async with hold():
            inner = function(*arguments, **keywords)
            # At shutdown, an event loop closes all generators that it knows concurrently. Hide the inner one from it,
            # because that must end before the lock is released.
            hooks = sys.get_asyncgen_hooks()
            sys.set_asyncgen_hooks(None, lambda _: None)
            try:
                step = inner.asend(None)
            finally:
                sys.set_asyncgen_hooks(*hooks)
            while True:
                try:
                    item = await step
                except StopAsyncIteration:
                    return
                try:
                    step = inner.asend((yield item))
                except GeneratorExit:
                    await inner.aclose()
                    raise
                except BaseException as error:
                    step = inner.athrow(error)

    return wrapper


def _wrap_manager(hold: Hold, function: Callable[..., Any]) -> Callable[..., Any]:
    @contextlib.contextmanager
    def wrapper(*arguments: object, **keywords: object) -> Iterator[object]:
        with hold(), function(*arguments, **keywords) as value:
            yield value

    return wrapper


def _wrap_async_manager(hold: Hold, function: Callable[..., Any]) -> Callable[..., Any]:
    @contextlib.asynccontextmanager
    async def wrapper(*arguments: object, **keywords: object) -> AsyncIterator[object]:
        async with hold(), function(*arguments, **keywords) as value:
            yield value

    return wrapper


def _wrap_coroutine(hold: Hold, function: Callable[..., Any]) -> Callable[..., Any]:
    async def wrapper(*arguments: object, **keywords: object) -> object:
        async with hold():
            return _wrap_result(hold, await function(*arguments, **keywords))

    return wrapper


def _wrap_function(hold: Hold, function: Callable[..., Any]) -> Callable[..., Any]:
    def wrapper(*arguments: object, **keywords: object) -> object:
        with hold():
            return _wrap_result(hold, function(*arguments, **keywords))

    return wrapper


class _Manager:
    """Stands in for a context manager, and holds the lock from before its entry until after its exit."""

    def __init__(self, hold: Hold, manager: object) -> None:
        vars(self).update(_glockwork=(hold, manager, []))

    def __getattr__(self, name: str) -> Any:
        return getattr(vars(self)["_glockwork"][1], name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._glockwork[1], name, value)

    def __call__(self, function: Callable[..., Any]) -> Any:
        # The managers of contextlib are decorators too.
        hold, manager, _ = self._glockwork
        return decorate(hold, manager(function))

    def __enter__(self) -> object:
        hold, manager, entered = self._glockwork
        both = _wrap_manager(hold, lambda: manager)()
        value = both.__enter__()
        entered.append(both)
        return value

    def __exit__(self, *error: object) -> Any:
        return self._glockwork[2].pop().__exit__(*error)

    async def __aenter__(self) -> object:
        hold, manager, entered = self._glockwork
        both = _wrap_async_manager(hold, lambda: manager)()
        value = await both.__aenter__()
        entered.append(both)
        return value

    async def __aexit__(self, *error: object) -> Any:
        return await self._glockwork[2].pop().__aexit__(*error)


def _is_manager(kind: type) -> bool:
    return hasattr(kind, "__enter__") or hasattr(kind, "__aenter__")


def _wrap_result(hold: Hold, result: object) -> object:
    """Wraps a coroutine, generator or context manager that a call has returned, so that it takes the lock again."""
    if inspect.iscoroutine(result):
        return _wrap_coroutine(hold, lambda: result)()
    if inspect.isgenerator(result):
        return (_wrap_coroutine if inspect.isawaitable(result) else _wrap_generator)(hold, lambda: result)()
    if inspect.isasyncgen(result):
        return _wrap_async_generator(hold, lambda: result)()
    # A file or a connection is a context manager too, but its caller needs the object itself.
    if _is_manager(type(result)) and all(name.startswith("_") for name in dir(type(result))):
        return _Manager(hold, result)
    return result


# All functions that one of contextlib's decorators returns share a code object, which identifies them.
_BY_CODE = {wrap(object, object).__code__: wrap for wrap in (_wrap_manager, _wrap_async_manager)}


def _wrapper_for(function: Any) -> Callable[[Hold, Callable[..., Any]], Callable[..., Any]]:
    while isinstance(function, functools.partial):
        function = function.func
    for code in (function, type(function).__call__):
        if inspect.iscoroutinefunction(code):
            return _wrap_coroutine
        if inspect.isasyncgenfunction(code):
            return _wrap_async_generator
        if inspect.isgeneratorfunction(code):
            return _wrap_generator
        if inspect.isroutine(code) and (known := getattr(code, "__code__", None)) in _BY_CODE:
            return _BY_CODE[known]
    return _wrap_function


def decorate(hold: Hold, function: Any) -> Any:
    if isinstance(function, (staticmethod, classmethod)):
        return type(function)(decorate(hold, function.__func__))
    if not callable(function):
        raise TypeError(f"hold cannot decorate a {type(function).__name__}; put it directly above the def")
    if inspect.isclass(function) and (_is_manager(function) or hasattr(function, "__next__")):
        raise TypeError(f"hold would cover only the creation of a {function.__name__}; use `with hold(...)` around it")
    return functools.wraps(function)(_wrapper_for(function)(hold, function))
