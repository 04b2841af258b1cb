"""Walk a query's syntax tree from the inside out, and apply the rules of a dialect to each expression.

DuckDB's dialect gets only what would otherwise fail: the schema `public` and the functions that DuckDB lacks.
"""

import re
from collections.abc import Callable, Mapping

from edgewater_server.console.postgres.column_names import name_columns
from edgewater_server.console.postgres.nodes import (
    build_nesting_error,
    get_arguments,
    get_function_name,
    has_star,
    is_current_schema,
    list_operands,
    make_string,
    parse_select,
    replace_node,
)
from edgewater_server.console.postgres.session_settings import Dialect
from lake.query.syntax.syntax_tree import Node, format_query, walk_syntax_tree

from .aggregates import AGGREGATE_RULES
from .arrays import ARRAY_RULES, rewrite_any_array
from .casts import CAST_RULES, rewrite_cast, rewrite_membership
from .context import Context, Scope, select_parameters
from .edge_cases import EDGE_CASE_RULES, check_domain
from .formats import FORMAT_RULES
from .numbers import NUMBER_RULES, align_scales, mark_inexact, remove_marks, rewrite_choice, rewrite_comparison
from .parameter_types import cast_parameter, infer_from_place
from .refusals import REFUSAL_RULES, check_null_test
from .regexes import REGEX_RULES
from .series import narrow_series_table, rewrite_series, unnest_series
from .texts import TEXT_RULES, rewrite_escapes
from .time_functions import (
    TIME_RULES,
    find_clock_call,
    rewrite_date_bin,
    rewrite_date_trunc_in_zone,
)

_Rule = Callable[[Node, Context], Node | None]
"""Returns what replaces an expression, or None to keep it. It may also change the expression's operands in place."""

_ADDED_FUNCTIONS: dict[str, _Rule] = {
    **FORMAT_RULES,
    "date_bin": rewrite_date_bin,
    "date_trunc": rewrite_date_trunc_in_zone,
}
_DUCKDB_SIGNATURES = (("date_trunc", 2), ("to_timestamp", 1))
_POSTGRESQL_FUNCTIONS: dict[str, _Rule] = {
    **REFUSAL_RULES,
    **EDGE_CASE_RULES,
    **FORMAT_RULES,
    **NUMBER_RULES,
    **AGGREGATE_RULES,
    **ARRAY_RULES,
    **CAST_RULES,
    **TEXT_RULES,
    **REGEX_RULES,
    **TIME_RULES,
    "generate_series": rewrite_series,
}
_MAY_NEED_ADDITIONS = re.compile("|".join(["public", *_ADDED_FUNCTIONS]), re.IGNORECASE)


def rewrite_query(context: Context, dialect: Dialect) -> tuple[str, Mapping[str, object]]:
    """Return the SQL and the parameters that DuckDB runs. Raise PostgresError for what cannot be rewritten."""
    if dialect is Dialect.DUCKDB and not _MAY_NEED_ADDITIONS.search(context.sql):
        return context.sql, context.values
    try:
        query = parse_select(context.sql)
        if query is None or not _Rewriter(context, dialect).rewrite(query):
            return context.sql, context.values
        remove_marks(query)
        return format_query(query), select_parameters(query, context.values)
    except RecursionError:
        if dialect is Dialect.POSTGRESQL:
            raise build_nesting_error() from None
        return context.sql, context.values  # DuckDB refuses it if it needed an addition.


def infer_open_parameters(context: Context) -> None:
    """Add to `context.parameter_types` the types that the places of the other parameters imply."""
    try:
        if (query := parse_select(context.sql)) is not None:
            _Rewriter(context, Dialect.POSTGRESQL).rewrite(query)
    except RecursionError:
        raise build_nesting_error() from None


class _Rewriter:
    def __init__(self, context: Context, dialect: Dialect) -> None:
        self._context = context
        self._is_postgresql = dialect is Dialect.POSTGRESQL
        self._functions = _POSTGRESQL_FUNCTIONS if self._is_postgresql else _ADDED_FUNCTIONS
        self._is_changed = False

    def rewrite(self, query: Node) -> bool:
        """Rewrite `query` in place, and return whether it has changed."""
        for node in list(walk_syntax_tree(query)):
            self._rename_schema(node)
            if self._is_postgresql:
                self._adjust_clause(node)
            else:
                self._name_added_functions(node)
        self._visit_query(query, None)
        return self._is_changed

    def _rename_schema(self, node: Node) -> None:
        if node.get("type") == "BASE_TABLE" and node["schema_name"].lower() == "public":
            node["schema_name"] = node["qualified_name"]["path"][-2] = "main"
            self._is_changed = True
        elif len(names := node.get("column_names", ())) > 2 and names[-3].lower() == "public":
            names[-3] = "main"
            self._is_changed = True
        elif node.get("class") in ("FUNCTION", "WINDOW", "TYPE") and node["schema"].lower() == "pg_catalog":
            node.update(schema="", qualified_name={"path": node["qualified_name"]["path"][-1:]})
            self._is_changed = True

    def _adjust_clause(self, node: Node) -> None:
        """Name the columns of a SELECT, and sort NULL as the largest value."""
        if any(item["class"] != "STAR" for item in node.get("select_list", ())):
            name_columns(node, self._context.sql)
            self._is_changed = True
        elif node.get("type") == "DESCENDING" and node["null_order"] == "ORDER_DEFAULT":
            node["null_order"] = "NULLS FIRST"
            self._is_changed = True

    def _name_added_functions(self, node: Node) -> None:
        """Keep a column from being named after its rewritten SQL. DuckDB's own functions keep DuckDB's names."""
        for item in node.get("select_list", ()):
            name = get_function_name(item)
            if name in _ADDED_FUNCTIONS and (name, len(get_arguments(item))) not in _DUCKDB_SIGNATURES:
                item["alias"] = item["alias"] or name

    def _visit_query(self, query: Node, outer: Scope | None) -> list[tuple[Node, Scope]]:
        """Rewrite a query, and return the SELECTs whose rows it combines, with their scopes."""
        ctes: list[Node] = []
        for cte in query["cte_map"]["map"]:
            self._visit_cte(cte, Scope(outer, list(ctes)))
            ctes.append(cte)

        table = query.get("from_table")
        if table is not None:
            self._visit_table(table, Scope(outer, ctes))

        branches = []
        for child in query.get("children", ()):
            branches += self._visit_query(child, Scope(outer, ctes))
        if self._is_postgresql:
            self._align_branches(branches)

        scope = Scope(outer, ctes, table)
        scope.expect_columns(list_operands({key: query.get(key) for key in ("select_list", "where_clause")}))
        for item in query.get("select_list", ()):
            self._visit_expression(item, scope)
            scope.aliases[item["alias"].lower()] = item

        visited = ("cte_map", "from_table", "children", "select_list")
        clauses = {key: value for key, value in query.items() if key not in visited}
        for expression in list_operands(clauses):
            # `LIMIT $1` needs no cast, which would keep the lake from reading only the rows of `wide` that it needs.
            if expression["class"] != "PARAMETER":
                self._visit_expression(expression, scope)
        return branches or [(query, scope)]

    def _align_branches(self, branches: list[tuple[Node, Scope]]) -> None:
        """Give the numbers in each column of a UNION one scale."""
        lists = [select.get("select_list", []) for select, _ in branches]
        if len({len(items) for items in lists}) != 1 or any(has_star(item) for items in lists for item in items):
            return
        for column in zip(*lists, strict=True):
            types = []
            for item, (_, scope) in zip(column, branches, strict=True):
                self._context.scope = scope
                types.append(self._context.find_type(item))
            names = [item["alias"] or item.get("column_names", [""])[-1] for item in column]
            if align_scales(list(column), types):
                for item, name in zip(column, names, strict=True):
                    item["alias"] = name

    def _visit_cte(self, cte: Node, scope: Scope) -> None:
        query = cte["value"]["query_node"]
        if query["type"] != "RECURSIVE_CTE_NODE":
            self._visit_query(query, scope)
            return
        # The first branch decides the types of the columns that the second one reads.
        self._visit_query(query["left"], scope)
        first_branch = cte | {"value": cte["value"] | {"query_node": query["left"]}}
        self._visit_query(query["right"], Scope(scope.outer, [*scope.ctes, first_branch]))

    def _visit_table(self, table: Node, scope: Scope) -> None:
        """Visit a part of a FROM clause. `scope` has the tables to its left."""
        match table["type"]:
            case "JOIN":
                self._visit_table(table["left"], scope)
                left = Scope(scope, table=table["left"])
                self._visit_table(table["right"], left)
                if table["condition"]:
                    self._visit_expression(table["condition"], Scope(left, table=table["right"]))
            case "SUBQUERY":
                self._visit_query(table["subquery"]["node"], scope)
            case "TABLE_FUNCTION":
                self._visit_expression(table["function"], scope, is_table=True)
                if self._is_postgresql:
                    narrow_series_table(table, self._context)
            case "EXPRESSION_LIST":
                for expression in list_operands(table):
                    self._visit_expression(expression, scope)
            case "SHOW_REF" if table["query"]:
                self._visit_query(table["query"], scope)
            case "PIVOT":
                self._visit_table(table["source"], scope)
                for expression in table["aggregates"]:
                    self._visit_expression(expression, Scope(scope, table=table["source"]))

    def _visit_expression(self, node: Node, scope: Scope, *, is_table: bool = False) -> bool:
        """Rewrite an expression, unless it has COLUMNS(), and so has no single type. Return whether it has that."""
        self._context.check_limits()
        if node["class"] == "SUBQUERY":
            self._visit_query(node["subquery"]["node"], scope)
        # The parameters of a lambda are in no scope. It is DuckDB's own syntax, and keeps DuckDB's meaning.
        operands = [] if node["class"] == "LAMBDA" else list_operands(node)
        with_columns = [operand for operand in operands if self._visit_expression(operand, scope)]
        if with_columns or (node["class"] == "STAR" and node["columns"]):
            return True
        self._context.scope = scope
        if self._is_postgresql:
            infer_from_place(node, self._context)
        if (replacement := self._apply_rule(node, is_table)) is not None:
            replace_node(node, replacement)
            self._is_changed = True
        return False

    def _apply_rule(self, node: Node, is_table: bool) -> Node | None:
        context = self._context
        name = get_function_name(node)
        rule = self._functions.get(name)
        replacement = rule(node, context) if rule else None
        if not self._is_postgresql:
            return replacement

        self._is_changed = True  # A rule may have changed an operand.
        if name:
            check_domain(node)
        match node["class"]:
            case "CAST":
                return rewrite_cast(node, context)
            case "PARAMETER":
                return cast_parameter(node, context)
            case "CONSTANT" if node["literal"]["kind"] == "STRING":
                return rewrite_escapes(node, context)
            case "CONSTANT" if node["literal"]["kind"] == "NUMERIC" and context.find_type(node) == "DOUBLE":
                return mark_inexact(dict(node))
            case "CASE" | "OPERATOR" if node["type"] in ("CASE_EXPR", "OPERATOR_COALESCE"):
                rewrite_choice(node, context)
            case "COMPARISON" | "BETWEEN":
                rewrite_comparison(node, context)
            case "SUBQUERY" if node["subquery_type"] == "ANY":
                rewrite_any_array(node, context)
                rewrite_membership(node, context)
            case "OPERATOR" if node["type"] in ("OPERATOR_IS_NULL", "OPERATOR_IS_NOT_NULL"):
                check_null_test(node, context)
            case "FUNCTION" if name == "generate_series" and not is_table:
                return unnest_series(node, context)
            case "FUNCTION" | "COLUMN_REF" if is_current_schema(node) and not is_table:
                return make_string(Dialect.POSTGRESQL.schema)
            case "COLUMN_REF" if call := find_clock_call(node, context):
                return call
        return replacement
