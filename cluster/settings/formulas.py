"""Aurora's parameter formulas, such as `LEAST({DBInstanceClassMemory/9531392},5000)`. Pure."""

import ast
import math
import re
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from volume.errors import InvalidRequest
from volume.limits import GIB

_FORMULA: Final = re.compile(
    r".*\{.*\b(DBInstanceClassMemory|DBInstanceVCPU|AllocatedStorage|EndPointPort|TrueIfReplica)\b.*\}.*"
    r"|(?i:GREATEST|LEAST|SUM|IF)\([\d, ]+\)"
)
_LENGTH_MAX: Final = 255
_SMALLEST_CLASS_BYTES: Final = 2 * GIB

_OPERATORS: Final[Mapping[type, Callable[[float, float], float]]] = {
    ast.Mult: lambda left, right: int(left * right),
    ast.Div: lambda left, right: int(left / right),
    ast.Add: lambda left, right: left + right,
    ast.Sub: lambda left, right: left - right,
}
_FUNCTIONS: Final[Mapping[str, Callable[[list[float]], float]]] = {
    "GREATEST": max,
    "LEAST": min,
    "SUM": sum,
    "IF": lambda values: values[1] if values[0] else values[2],
    "LOG": lambda values: math.log2(max(values[0], 1)),
}


class InstanceSize(NamedTuple):
    """The values of a formula's variables."""

    memory_bytes: int = _SMALLEST_CLASS_BYTES
    cpus: int = 2


def size_on_machine(memory_bytes: int, cpus: int) -> InstanceSize:
    """Return the size that formulas assume: a quarter of the memory, because a machine may run several instances."""
    return InstanceSize(max(memory_bytes // 4, min(memory_bytes, _SMALLEST_CLASS_BYTES)), cpus)


def is_formula(value: str) -> bool:
    return len(value) <= _LENGTH_MAX and _FORMULA.fullmatch(value.strip()) is not None


def evaluate(formula: str, size: InstanceSize) -> int:
    """Compute a formula. As in Aurora, products and quotients are truncated. Raises InvalidRequest."""
    variables = {"DBInstanceClassMemory": size.memory_bytes, "DBInstanceVCPU": size.cpus}
    try:
        tree = ast.parse(re.sub(r"\$?\{", "(", formula.strip()).replace("}", ")"), mode="eval")
        return int(_value(tree.body, variables))
    except (SyntaxError, ArithmeticError, LookupError, ValueError):
        raise InvalidRequest(
            f"cannot compute the formula {formula!r}: use {' or '.join(variables)}, numbers, the operators"
            f" * / + -, and the functions {', '.join(_FUNCTIONS)}"
        ) from None


def _value(node: ast.expr, variables: Mapping[str, int]) -> float:
    match node:
        case ast.Constant(value=int() | float() as number):
            return number
        case ast.Name(id=name):
            return variables[name]
        case ast.UnaryOp(op=ast.USub(), operand=operand):
            return -_value(operand, variables)
        case ast.BinOp(left=left, op=operator, right=right):
            return _OPERATORS[type(operator)](_value(left, variables), _value(right, variables))
        case ast.Call(func=ast.Name(id=name), args=arguments, keywords=[]):
            return _FUNCTIONS[name.upper()]([_value(each, variables) for each in arguments])
    raise ValueError("not part of a formula")
