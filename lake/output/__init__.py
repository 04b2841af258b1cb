"""Present the rows of a query: as files, workbooks, HTML, and tables and charts in a terminal."""
