# CSV files and what `rewinddb import` makes of them without flags.
#
# `table` lists the names and then the rows, in which "" is a missing field. It is null if the file is refused.

plain table:
  text: |
    Port,Ships,Tons
    Kiel,4,81.5
    Vigo,9,12.0
    Riga,2,7.5
  table:
    - ["Port", "Ships", "Tons"]
    - ["Kiel", "4", "81.5"]
    - ["Vigo", "9", "12.0"]
    - ["Riga", "2", "7.5"]

words only:
  text: |
    Guest,Town,Team
    Ann,Oslo,Red
    Bob,Lima,Blue
    Cy,Rome,Green
  table:
    - ["Guest", "Town", "Team"]
    - ["Ann", "Oslo", "Red"]
    - ["Bob", "Lima", "Blue"]
    - ["Cy", "Rome", "Green"]

empty cells:
  text: |
    Job,Date,Remark
    Oil,,
    Wash,2025-06-01,
    Rig,,urgent
  table:
    - ["Job", "Date", "Remark"]
    - ["Oil", "", ""]
    - ["Wash", "2025-06-01", ""]
    - ["Rig", "", "urgent"]

semicolons:
  text: |
    Port;Ships;Tons
    Kiel;4;81.5
    Vigo;9;12.0
    Riga;2;7.5
  table:
    - ["Port", "Ships", "Tons"]
    - ["Kiel", "4", "81.5"]
    - ["Vigo", "9", "12.0"]
    - ["Riga", "2", "7.5"]

tabs:
  text: "Port\tShips\tTons\nKiel\t4\t81.5\nVigo\t9\t12.0\nRiga\t2\t7.5\n"
  table:
    - ["Port", "Ships", "Tons"]
    - ["Kiel", "4", "81.5"]
    - ["Vigo", "9", "12.0"]
    - ["Riga", "2", "7.5"]

byte-order mark and CRLF:
  text: "\ufeffPort,Ships,Tons\r\nKiel,4,81.5\r\nVigo,9,12.0\r\nRiga,2,7.5\r\n"
  table:
    - ["Port", "Ships", "Tons"]
    - ["Kiel", "4", "81.5"]
    - ["Vigo", "9", "12.0"]
    - ["Riga", "2", "7.5"]

separator line:
  text: |
    sep=;
    Port;Ships;Tons
    Kiel;4;81.5
    Vigo;9;12.0
    Riga;2;7.5
  table:
    - ["Port", "Ships", "Tons"]
    - ["Kiel", "4", "81.5"]
    - ["Vigo", "9", "12.0"]
    - ["Riga", "2", "7.5"]

years as names:
  text: |
    Port,2023,2024
    Kiel,4,5
    Vigo,9,8
  table:
    - ["Port", "2023", "2024"]
    - ["Kiel", "4", "5"]
    - ["Vigo", "9", "8"]

decimal commas:
  text: |
    Port;Tons
    Kiel;8,5
    Vigo;1,25
  table:
    - ["Port", "Tons"]
    - ["Kiel", "8,5"]
    - ["Vigo", "1,25"]

quotes:
  text: |
    Port,Note
    Kiel,"a, ""b""
    c"
  table:
    - ["Port", "Note"]
    - ["Kiel", "a, \"b\"\nc"]

one column of lists:
  text: |
    tags
    red;blue
    green;pink
  table:
    - ["tags"]
    - ["red;blue"]
    - ["green;pink"]

total below the rows:
  text: |
    Port,Ships,Tons
    Kiel,4,81.5
    Vigo,9,12.0
    Riga,2,7.5
    Total,15,101.0
  table:
    - ["Port", "Ships", "Tons"]
    - ["Kiel", "4", "81.5"]
    - ["Vigo", "9", "12.0"]
    - ["Riga", "2", "7.5"]
    - ["Total", "15", "101.0"]

notes below the table:
  text: |
    Port,Ships,Tons
    Kiel,4,81.5
    Vigo,9,12.0
    Riga,2,7.5

    Source: survey
  table:
    - ["Port", "Ships", "Tons"]
    - ["Kiel", "4", "81.5"]
    - ["Vigo", "9", "12.0"]
    - ["Riga", "2", "7.5"]

repeated header:
  text: |
    Port,Ships,Tons
    Kiel,4,81.5
    Vigo,9,12.0
    Riga,2,7.5
    Port,Ships,Tons
    Bari,1,2.5
  table:
    - ["Port", "Ships", "Tons"]
    - ["Kiel", "4", "81.5"]
    - ["Vigo", "9", "12.0"]
    - ["Riga", "2", "7.5"]
    - ["Bari", "1", "2.5"]

comment:
  text: |
    # saved on Monday
    Port,Ships,Tons
    Kiel,4,81.5
    Vigo,9,12.0
    Riga,2,7.5
  table:
    - ["Port", "Ships", "Tons"]
    - ["Kiel", "4", "81.5"]
    - ["Vigo", "9", "12.0"]
    - ["Riga", "2", "7.5"]

title without padding:
  text: |
    Traffic

    Port,Ships,Tons
    Kiel,4,81.5
    Vigo,9,12.0
    Riga,2,7.5
  table:
    - ["Port", "Ships", "Tons"]
    - ["Kiel", "4", "81.5"]
    - ["Vigo", "9", "12.0"]
    - ["Riga", "2", "7.5"]

labeled value without padding:
  text: |
    Licence,815
    Port,Ships,Tons
    Kiel,4,81.5
    Vigo,9,12.0
    Riga,2,7.5
  table:
    - ["Port", "Ships", "Tons"]
    - ["Kiel", "4", "81.5"]
    - ["Vigo", "9", "12.0"]
    - ["Riga", "2", "7.5"]

padded title:
  text: |
    Traffic,,
    Port,Ships,Tons
    Kiel,4,81.5
    Vigo,9,12.0
    Riga,2,7.5
  table:
    - ["Port", "Ships", "Tons"]
    - ["Kiel", "4", "81.5"]
    - ["Vigo", "9", "12.0"]
    - ["Riga", "2", "7.5"]

padded label with a colon:
  text: |
    Licence:,815,
    Port,Ships,Tons
    Kiel,4,81.5
    Vigo,9,12.0
    Riga,2,7.5
  table:
    - ["Port", "Ships", "Tons"]
    - ["Kiel", "4", "81.5"]
    - ["Vigo", "9", "12.0"]
    - ["Riga", "2", "7.5"]

padded number:
  text: |
    Licence,815,
    Port,Ships,Tons
    Kiel,4,81.5
    Vigo,9,12.0
    Riga,2,7.5
  table:
    - ["Port", "Ships", "Tons"]
    - ["Kiel", "4", "81.5"]
    - ["Vigo", "9", "12.0"]
    - ["Riga", "2", "7.5"]

padded number with semicolons:
  text: |
    Licence;815;
    Port;Ships;Tons
    Kiel;4;81.5
    Vigo;9;12.0
    Riga;2;7.5
  table:
    - ["Port", "Ships", "Tons"]
    - ["Kiel", "4", "81.5"]
    - ["Vigo", "9", "12.0"]
    - ["Riga", "2", "7.5"]

padded number above one row:
  text: |
    Licence,815,
    Port,Ships,Tons
    Kiel,4,81.5
  table:
    - ["Port", "Ships", "Tons"]
    - ["Kiel", "4", "81.5"]

padded number above years:
  text: |
    Licence,815,
    Port,2023,2024
    Kiel,4,5
    Vigo,9,8
  table:
    - ["Port", "2023", "2024"]
    - ["Kiel", "4", "5"]
    - ["Vigo", "9", "8"]

padded date:
  text: |
    Logbook,,
    Saved,2025-06-09,
    Trip,Date,Miles
    Out,2025-06-01,4
    Back,2025-06-02,5
  table:
    - ["Trip", "Date", "Miles"]
    - ["Out", "2025-06-01", "4"]
    - ["Back", "2025-06-02", "5"]

padded words:
  text: |
    Marina,Bayview,,
    Season,Summer,,
    Boat,Pier,Crew,Fee
    Gull,Inner,4,1.5
    Tern,Outer,2,2.5
    Swan,Old,6,3.5
  table:
    - ["Boat", "Pier", "Crew", "Fee"]
    - ["Gull", "Inner", "4", "1.5"]
    - ["Tern", "Outer", "2", "2.5"]
    - ["Swan", "Old", "6", "3.5"]

padded name of a person:
  text: |
    Name,Ann Lee,,
    Boat,Pier,Crew,Fee
    Gull,Inner,4,1.5
    Tern,Outer,2,2.5
    Swan,Old,6,3.5
  table:
    - ["Boat", "Pier", "Crew", "Fee"]
    - ["Gull", "Inner", "4", "1.5"]
    - ["Tern", "Outer", "2", "2.5"]
    - ["Swan", "Old", "6", "3.5"]

padded words and an empty line:
  text: |
    Marina,Bayview,
    ,,
    Boat,Pier,Remark
    Gull,Inner,
    Tern,Outer,sold
    Swan,Old,
  table:
    - ["Boat", "Pier", "Remark"]
    - ["Gull", "Inner", ""]
    - ["Tern", "Outer", "sold"]
    - ["Swan", "Old", ""]

padded cell above sparse rows:
  text: |
    Winter jobs,,
    Job,Date,Remark
    Oil,,
    Wash,2025-06-01,
    Rig,,urgent
  table:
    - ["Job", "Date", "Remark"]
    - ["Oil", "", ""]
    - ["Wash", "2025-06-01", ""]
    - ["Rig", "", "urgent"]

padded usual name:
  text: |
    Status,,
    Guest,Town,Team
    Ann,Oslo,Red
    Bob,Lima,Blue
    Cy,Rome,Green
  table:
    - ["Guest", "Town", "Team"]
    - ["Ann", "Oslo", "Red"]
    - ["Bob", "Lima", "Blue"]
    - ["Cy", "Rome", "Green"]

padded usual name above another:
  text: |
    Status,
    Name,Town
    Ann,Oslo
    Bob,Lima
  table:
    - ["Name", "Town"]
    - ["Ann", "Oslo"]
    - ["Bob", "Lima"]

remark of words beside a list:
  text: |
    boat,pier,
    Gull,Inner,
    Tern,Outer,sold
    Swan,Old,
  table:
    - ["boat", "pier", "column_3"]
    - ["Gull", "Inner", ""]
    - ["Tern", "Outer", "sold"]
    - ["Swan", "Old", ""]

short remark beside a list:
  text: |
    Boat,Pier,
    Gull,Inner,
    Tern,Outer,Sold
    Swan,Old,2
    Kite,New,
    Lark,Far,
  table: null

long remark below names in lower case:
  text: |
    boat,pier,
    Gull,Inner,Crew
    Tern,Outer,2
    Swan,Old,6
  table: null

long remark below a usual name:
  text: |
    Name,Pier,
    Gull,Inner,Crew
    Tern,Outer,2
    Swan,Old,6
  table: null

long remark beside a recurring word:
  text: |
    Boat,Pier,
    Gull,Inner,Crew
    Tern,Outer,2
    Swan,Inner,6
  table: null

remark behind an empty column:
  text: |
    Boat,Pier,,
    Gull,Inner,,Crew
    Tern,Outer,,2
    Swan,Old,,6
  table: null

header that gains a name:
  text: |
    Port,Ships,
    Kiel,3,
    Port,Ships,Tons
    Vigo,4,1
    Riga,5,2
  table: null

header that lacks names:
  text: |
    name,,
    Ann,Oslo,Red
    Bob,Lima,Blue
  table: null

no header:
  text: |
    Kiel,4,81.5
    Vigo,9,12.0
  table: null

two tables:
  text: |
    Port,Ships,Tons
    Kiel,4,81.5
    Vigo,9,12.0
    Riga,2,7.5

    Sum,Amount
    All,9
  table: null

surplus value:
  text: |
    Port,Ships,Tons
    Kiel,4,81.5
    Vigo,9,12.0
    Riga,2,7.5
    Bari,1,2,3
  table: null

unclosed quote:
  text: |
    Port,Ships,Tons
    Kiel,4,81.5
    Vigo,9,12.0
    Riga,2,7.5
    "Bari,1,2
  table: null

code fence:
  text: |
    ```csv
    Port,Ships,Tons
    Kiel,4,81.5
    Vigo,9,12.0
    Riga,2,7.5
    ```
  table: null
