from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class HoldReply(_message.Message):
    __slots__ = ["believe_ms", "granted", "ticket", "token", "value", "value_valid", "wanted"]
    BELIEVE_MS_FIELD_NUMBER: _ClassVar[int]
    GRANTED_FIELD_NUMBER: _ClassVar[int]
    TICKET_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VALUE_VALID_FIELD_NUMBER: _ClassVar[int]
    WANTED_FIELD_NUMBER: _ClassVar[int]
    believe_ms: int
    granted: bool
    ticket: bytes
    token: int
    value: bytes
    value_valid: bool
    wanted: HoldRequest.Mode
    def __init__(self, granted: bool = ..., token: _Optional[int] = ..., believe_ms: _Optional[int] = ..., wanted: _Optional[_Union[HoldRequest.Mode, str]] = ..., value: _Optional[bytes] = ..., value_valid: bool = ..., ticket: _Optional[bytes] = ...) -> None: ...

class HoldRequest(_message.Message):
    __slots__ = ["limit_ms", "lockspace", "mode", "name", "ticket", "value"]
    class Mode(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = []
    CR: HoldRequest.Mode
    CW: HoldRequest.Mode
    EX: HoldRequest.Mode
    LIMIT_MS_FIELD_NUMBER: _ClassVar[int]
    LOCKSPACE_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    MODE_UNSPECIFIED: HoldRequest.Mode
    NAME_FIELD_NUMBER: _ClassVar[int]
    NL: HoldRequest.Mode
    PR: HoldRequest.Mode
    PW: HoldRequest.Mode
    TICKET_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    limit_ms: int
    lockspace: str
    mode: HoldRequest.Mode
    name: bytes
    ticket: bytes
    value: bytes
    def __init__(self, lockspace: _Optional[str] = ..., name: _Optional[bytes] = ..., mode: _Optional[_Union[HoldRequest.Mode, str]] = ..., limit_ms: _Optional[int] = ..., value: _Optional[bytes] = ..., ticket: _Optional[bytes] = ...) -> None: ...
